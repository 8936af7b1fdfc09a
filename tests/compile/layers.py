#!/usr/bin/env python3
"""Fails if a header includes one of a higher layer, or if
another header than base/system*.hpp includes one of the operating system or asks which system it is.
The borrowed transport is in lock/, so the order of the layers keeps it from the folders of a Client."""
import pathlib
import re
import sys

layers = ["base", "protocol", "net", "lock", "pool", "client", "quorum", "impl"]  # impl: what the public headers define
values = ["endpoint", "error", "event", "node_status", "options", "reply", "stats", "version"]  # public, and without I/O
root = pathlib.Path(sys.argv[1])
ground = "redis_lock/detail/base/system"  # the headers that may deal with the operating system
of_system = re.compile(r"#include <(?!hiredis/|openssl/).+\.h>|#.*\b(_WIN32|__linux__|__unix__|__APPLE__|__\w+BSD__)\b")
# Headers of the low layers that only a Client needs. No layer below pool/ may include them.
of_client = ["job_set", "loop", "probe_schedule"]


def layer(header):
    part = header.split("/")
    if part[1] == "detail":
        return layers.index(part[2])
    return -1 if pathlib.Path(header).stem in values else len(layers)


def includes(header):
    return re.findall(r"#include <(redis_lock/.+)>", (root / header).read_text())


def may_include(header: str, other: str) -> bool:
    if pathlib.Path(other).stem in of_client and pathlib.Path(header).stem not in of_client:
        return layer(header) >= layers.index("pool")
    if layer(header) != -1:
        return "/impl/" in header or layer(other) <= layer(header)
    # Every layer may include a header of values, which must therefore bring in no higher layer.
    parses_uri = (header, other) == ("redis_lock/endpoint.hpp", "redis_lock/detail/protocol/uri.hpp")
    return layer(other) <= layers.index("base") or parses_uri


headers = [str(path.relative_to(root)) for path in root.rglob("*.hpp")]
wrong = [f"{each} includes {other}" for each in headers for other in includes(each) if not may_include(each, other)]
wrong += [f"{each}: {found[0]}" for each in headers if not each.startswith(ground)
          for found in of_system.finditer((root / each).read_text())]
if wrong:
    sys.exit("\n".join(wrong))
print(f"{len(headers)} headers keep to their layers")
