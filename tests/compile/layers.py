#!/usr/bin/env python3
"""Fails if a header includes one of a higher layer, or if
another header than base/system*.hpp includes one of the operating system or asks which system it is,
or if the part that both transports share includes a header that only a Client needs."""
import pathlib
import re
import sys

layers = ["base", "protocol", "net", "lock", "pool", "client", "quorum", "impl"]  # impl: what the public headers define
values = ["endpoint", "error", "event", "node_status", "options", "reply", "stats", "version"]  # public, and without I/O
root = pathlib.Path(sys.argv[1])
ground = "redis_lock/detail/base/system"  # the headers that may deal with the operating system
of_system = re.compile(r"#include <(?!hiredis/|openssl/).+\.h>|#.*\b(_WIN32|__linux__|__unix__|__APPLE__|__\w+BSD__)\b")
# Everything that this header includes serves a lock over a borrowed context, too.
borrowed = "redis_lock/detail/lock/borrowed_transport.hpp"
# The lowest parts of a Client. Its higher parts, such as the renewer, include one of them.
of_client = {"loop", "connection_pool", "idle_connections", "reservations", "topology", "retry_policy", "handshake",
             "socket_connector", "recent_releases", "deferred_unlock", "probe_schedule"}


def layer(header):
    part = header.split("/")
    if part[1] == "detail":
        return layers.index(part[2])
    return -1 if pathlib.Path(header).stem in values else len(layers)


def includes(header):
    return re.findall(r"#include <(redis_lock/.+)>", (root / header).read_text())


def reachable_from(header):
    found = [header]
    for each in found:
        found += [other for other in includes(each) if other not in found]
    return found


headers = [str(path.relative_to(root)) for path in root.rglob("*.hpp")]
wrong = [f"{each} includes {other}" for each in headers for other in includes(each)
         if layer(each) != -1 and "/impl/" not in each and layer(other) > layer(each)]
wrong += [f"{each}: {found[0]}" for each in headers if not each.startswith(ground)
          for found in of_system.finditer((root / each).read_text())]
wrong += [f"{each} includes {other}, which only a Client needs" for each in reachable_from(borrowed)
          for other in includes(each) if pathlib.Path(other).stem in of_client]
wrong += [f"there is no header {name}.hpp" for name in of_client - {pathlib.Path(each).stem for each in headers}]
if wrong:
    sys.exit("\n".join(wrong))
print(f"{len(headers)} headers keep to their layers")
