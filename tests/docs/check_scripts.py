#!/usr/bin/env python3
"""Fails if a Lua script in a page is not one that the library sends: check_scripts.py <page> <header with scripts>.
Also if the header has a wrong digest: servers would never know that script, and get its text each time.

What a page leaves out of a script, it marks by an ellipsis: such a one is not compared.
"""
import hashlib
import pathlib
import re
import sys

page, header = (pathlib.Path(name).read_text(encoding="utf-8") for name in sys.argv[1:])
sent = re.findall(r'R"\((.*?)\)"', header, flags=re.DOTALL)
shown = re.findall(r"^```lua\n(.*?)\n```$", page, flags=re.MULTILINE | re.DOTALL)
stale = [script for script in shown if script not in map(str.rstrip, sent) and "…" not in script]
print(f"{len(shown)} scripts, {len(stale)} of them not sent", *stale, sep="\n\n")
# with_next_token() puts the same function before several scripts.
function, = re.findall(r'next_token_function\{R"\((.*?)\)"', header, flags=re.DOTALL)
bodies = re.findall(r'with_next_token\(R"\((.*?)\)"', header, flags=re.DOTALL)
whole = [function + script if script in bodies else script for script in sent if script != function]
digests = {hashlib.sha1(script.encode()).hexdigest() for script in whole}
wrong = digests ^ set(re.findall(r'"([0-9a-f]{40})"', header))
print(f"{len(wrong)} digests without their script, or scripts without their digest", *sorted(wrong), sep="\n")
sys.exit(bool(stale or wrong) or not shown)
