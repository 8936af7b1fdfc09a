#!/usr/bin/env python3
"""check_argument.py <project>: compares the argument for mutual exclusion with the headers.

Each name in a row of the table must occur in that row's file, and the pages must count the files
correctly.
"""
import pathlib
import re
import sys

project = pathlib.Path(sys.argv[1])
page = (project / "docs/architecture.md").read_text(encoding="utf-8")
argument = page.split("### The argument for mutual exclusion")[1].split("\n#")[0]
rows = re.findall(r"^\|.+\| `(\w+/\w+\.hpp)` \| (.+) \|$", argument, re.MULTILINE)

wrong = []
for file, names in rows:
    header = (project / "include/redis_lock/detail" / file).read_text(encoding="utf-8")
    code = re.sub(r"//.*", "", header)
    wrong += [f"{file} has no {name}" for name in re.findall(r"(\w+)(?:\(\))?`", names)
              if not re.search(rf"\b{name}\b", code)]
count = f"in {len({file for file, _ in rows})} files"
readme = (project / "README.md").read_text(encoding="utf-8")
wrong += [f"{name} does not say: {count}" for name, text in (("architecture.md", argument), ("README.md", readme))
          if count not in " ".join(text.split())]
print(f"{len(rows)} steps {count}", *wrong, sep="\n")
sys.exit(bool(wrong))
