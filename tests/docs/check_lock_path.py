#!/usr/bin/env python3
"""check_lock_path.py <program> <page>: compares the call path of lock() in the page with a backtrace.

The frames from BasicLock::lock to send() must be those of the page's table, and none in a higher layer
than the one before it. A function object is compared with the frame that has passed it down. The one call
upwards is that of the Transport's entry point, which is a function pointer.
"""
import pathlib
import re
import subprocess
import sys
import tempfile
import time

layers = ["base", "protocol", "net", "lock", "pool", "client", "impl"]  # from the lowest

program, page = sys.argv[1:]
with tempfile.TemporaryDirectory() as folder:
    socket = folder + "/redis.sock"
    server = subprocess.Popen(["redis-server", "--port", "0", "--unixsocket", socket, "--save", "", "--appendonly", "no",
                               "--dir", folder], stdout=subprocess.DEVNULL)
    try:
        for _ in range(500):
            if pathlib.Path(socket).is_socket():
                break
            time.sleep(0.01)
        commands = ["set breakpoint pending on", "set debuginfod enabled off", "set width 0", "tbreak main", "run",
                    "tbreak lock_path.cpp:9", "continue", "tbreak -qualified send", "continue", "backtrace"]
        commands = [word for command in commands for word in ("-ex", command)]
        trace = subprocess.run(["gdb", "-nx", "-batch", *commands, "--args", program, "unix://" + socket],
                               capture_output=True, text=True, timeout=100, check=False)
    finally:
        server.terminate()
        server.wait()

frames = []
for line in trace.stdout.splitlines():
    frame = re.match(r"#\d+ +(?:0x[0-9a-f]+ in )?(.+) at (\S+?):\d+$", line)
    if not frame or "/redis_lock/" not in frame[2]:
        continue
    name = re.sub(r"redis_lock::|detail::", "", frame[1])
    while "<" in name:
        name = re.sub(r"<[^<>]*>", "", name)
    name = re.match(r"[\w:]+operator\(\)|[\w:]+", name)[0]
    layer = re.search(r"/detail/(\w+)/", frame[2])
    frames.append((name, layers.index(layer[1]) if layer else len(layers)))
    if name == "BasicLock::lock":
        break
names = [name for name, _ in reversed(frames)] + ["send"]
table = re.findall(r"^\| \d+ \| `([^`]+)`", pathlib.Path(page).read_text(encoding="utf-8"), re.MULTILINE)
print(*names, sep="\n")
if names[0] != "BasicLock::lock":
    sys.exit("no backtrace:\n" + trace.stdout + trace.stderr)
# A function object is passed down by a higher layer, so its caller does not need to know it.
direct = [frame for frame, (called, _) in zip(frames, [("", 0), *frames]) if not called.endswith("operator()")]
if any(below > above and called != "acquire_over_client" for (called, below), (_, above) in zip(direct, direct[1:])):
    sys.exit("a frame is in a higher layer than its caller")
if names != table:
    sys.exit(f"{page} has\n" + "\n".join(table))
