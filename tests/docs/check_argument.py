#!/usr/bin/env python3
"""check_argument.py <project>: compares the argument for mutual exclusion with the headers.

Each name in a row of the table must be defined in that row's file, and in the class that the row
gives. The page must count the files correctly.
"""
import pathlib
import re
import sys

project = pathlib.Path(sys.argv[1])
page = (project / "docs/internals/architecture.md").read_text(encoding="utf-8")
argument = page.split("### The argument for mutual exclusion")[1].split("\n#")[0]
rows = re.findall(r"^\|.+\| `(\w+/\w+\.hpp)` \| (.+) \|$", argument, re.MULTILINE)


def class_body(code, name):
    """Returns the definition of a class, or an empty string. clang-format has aligned its ends."""
    found = re.search(rf"^( *)(?:class|struct) {name}\b[^;{{]*{{.*?^\1}};", code, re.MULTILINE | re.DOTALL)
    return found.group(0) if found else ""


def defines(code, name):
    """Returns whether the code defines `name`, which may have the form Class::member()."""
    owner, _, member = name.removesuffix("()").rpartition("::")
    if owner and re.search(rf"\b{owner}(<\w+>)?::{member}\(", code):
        return True
    scope = class_body(code, owner) if owner else code
    # A definition is indented one level deeper than its class, and a call at least two.
    depth = len(scope) - len(scope.lstrip(" ")) + 2 if owner else 0
    return re.search(rf"^ {{{depth}}}(?! ).*\b{member}\b", scope, re.MULTILINE) is not None


wrong = [] if rows else ["the table has no rows"]
for file, names in rows:
    header = (project / "include/redis_lock/detail" / file).read_text(encoding="utf-8")
    code = re.sub(r"//.*", "", header)
    wrong += [f"{file} does not define {name}" for name in re.findall(r"`(.+?)`", names) if not defines(code, name)]
count = f"in {len({file for file, _ in rows})} files"
if count not in " ".join(argument.split()):
    wrong.append(f"architecture.md does not say: {count}")
print(f"{len(rows)} steps {count}", *wrong, sep="\n")
sys.exit(bool(wrong))
