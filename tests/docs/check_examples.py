#!/usr/bin/env python3
"""check_examples.py <folder of the examples>: fails if the index in README.md is incomplete.

Each file, also in a subfolder, needs a link in the first column of a table. Each program must be
in CMakeLists.txt, so that the tests run it, and its row must name the libraries that it includes.
"""
import pathlib
import re
import sys

NOT_EXAMPLES = {"README.md", "CMakeLists.txt", "snippets.cmake"}
NEEDS = {'"outside.hpp"': "SQLite", "<asio/": "Asio", "<httplib.h>": "cpp-httplib"}

folder = pathlib.Path(sys.argv[1])
index = (folder / "README.md").read_text(encoding="utf-8")
build = re.sub(r"#.*", "", (folder / "CMakeLists.txt").read_text(encoding="utf-8"))
lists = r"(?:redis_lock_(?:example|program)\(|foreach\(recipe IN ITEMS )([^)]*)\)"
built = " ".join(re.findall(lists, build))
rows = {name: row for row in index.splitlines() if row.startswith("|")
        for name in re.findall(r"\]\(([^)]+)\)", row.split("|")[1])}

problems = []
for file in sorted(folder.rglob("*")):
    name = file.relative_to(folder).as_posix()
    if file.is_dir() or name in NOT_EXAMPLES or file.name.startswith("."):
        continue
    if name not in rows:
        problems.append(f"README.md has no row for {name}")
    elif file.suffix == ".cpp":
        if file.stem not in built.split():
            problems.append(f"CMakeLists.txt does not build {name}")
        source = file.read_text(encoding="utf-8")
        needs = rows[name].split("|")[-2]
        problems += [f"README.md is wrong about whether {name} needs {library}"
                     for header, library in NEEDS.items()
                     if (f"#include {header}" in source) != (library in needs)]
print(f"{len(rows)} files in the index", *problems, sep="\n")
sys.exit(bool(problems))
