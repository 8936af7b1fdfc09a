#!/usr/bin/env python3
"""check_evidence.py <page> <folder of the tests>: fails if the page names a test that is not there.

A name is `label.Suite` or `label.Suite.Test` in tests/<label>, or `model.name`. A * stands for any letters within one
of these parts. A name with any other label fails, because it cannot be checked. For a program with PARTS, the
name in CTest is `label.part`.
"""
import fnmatch
import pathlib
import re
import subprocess
import sys


def matches(test, name):
    return fnmatch.fnmatchcase(".".join(test.split(".")[:name.count(".") + 1]), name)


labels = "unit", "integration", "faults", "command"
page, tests = map(pathlib.Path, sys.argv[1:])
there = [f"{label}.{suite}.{test}" for label in labels
         for source in (tests / label).glob("*.cpp")
         for suite, test in re.findall(r"\bTEST(?:_F|_P)?\((\w+),\s*(\w+)\)", source.read_text(encoding="utf-8"))]
there += [f"{label}.{part}" for label in labels
          for parts in re.findall(r"\bPARTS (.*)", (tests / label / "CMakeLists.txt").read_text(encoding="utf-8"))
          for part in re.findall(r'"(\w+)=', parts)]
models = subprocess.check_output([tests / "model" / "check.sh", "--names"], text=True)
there += [f"model.{name}" for name in models.split()]

text = page.read_text(encoding="utf-8")
evidence = text.split("\n## Evidence for the promises\n")[1].split("\n#")[0]
last_column = " ".join(re.findall(r"([^|\n]*)\|$", evidence, flags=re.MULTILINE))
named = sorted({*re.findall("`([^`]+)`", last_column),
                *re.findall(rf"`((?:{'|'.join(labels)}|model)\.[^`\s]+)`", text)})
missing = [name for name in named if not any(matches(test, name) for test in there)]
print(f"{len(named)} names, {len(missing)} of them of no test", *missing, sep="\n")
sys.exit(bool(missing) or "`" not in last_column)
