#!/usr/bin/env python3
"""Runs the block under "A server with data" in docs/deploying.md on servers that are in use.

check_persistence.py <deploying.md>

After the block, a restart must lose no key. If a step fails, the block must say so, and must leave
the server's configuration file unchanged.
"""
import os
import resource
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

KEYS = 100
PATIENCE = 60  # seconds; only a failing test waits so long


def block(heading: str, language: str) -> str:
    page = Path(sys.argv[1]).read_text(encoding="utf-8")
    return page.split(f"\n### {heading}\n")[1].split(f"```{language}\n")[1].split("```")[0]


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the condition did not become true")
        time.sleep(0.02)


class Server:
    """A Redis that has only snapshots, and runs until the end of `test`."""

    def __init__(self, test: unittest.TestCase, *settings: str) -> None:
        folder = tempfile.TemporaryDirectory()
        test.addCleanup(folder.cleanup)
        # A bound socket keeps Linux from assigning the port to a parallel test, also during a
        # restart. With SO_REUSEADDR, the server can still listen on that port.
        reservation = socket.socket()
        test.addCleanup(reservation.close)
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        self.port = str(reservation.getsockname()[1])
        self.cli = ["redis-cli", "-h", "127.0.0.1", "-p", self.port]
        self.file = Path(folder.name) / "redis.conf"
        self.configure("bind 127.0.0.1", f"port {self.port}", "save 3600 1", "loglevel warning",
                       "repl-diskless-sync-delay 0", *settings)
        self.test = test
        self.start()

    def configure(self, *lines: str) -> None:
        with self.file.open("a", encoding="utf-8") as file:
            print(*lines, sep="\n", file=file)

    def start(self, *arguments: str) -> None:
        """Starts the server with its file, or with `arguments` instead if there are any."""
        program = os.environ.get("REDIS_LOCK_TEST_SERVER", "redis-server")
        self.process = subprocess.Popen([program, *(arguments or [str(self.file)])],
                                        cwd=self.file.parent)
        self.test.addCleanup(self.crash)
        wait_until(lambda: self.send("PING") == "PONG")

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE)

    def crash(self) -> None:
        self.process.kill()
        self.process.wait()

    def send(self, *command: str) -> str:
        return subprocess.run([*self.cli, *command], capture_output=True, text=True,
                              timeout=PATIENCE).stdout.strip()

    def await_master(self) -> None:
        wait_until(lambda: "connected" in self.send("ROLE").split())

    def fill(self) -> None:
        self.send("EVAL", f"for i = 1, {KEYS} do redis.call('SET', 'customer:' .. i, i) end", "0")
        self.send("SET", "lock:import", "holder", "NX", "PX", "3600000")

    def paste(self) -> str:
        """Returns the block's output and status. The status is missing if the shell has exited."""
        script = (f'cli() {{ {" ".join(self.cli)} "$@"; }}\n'
                  f'{block("A server with data", "sh")}echo "status $?"')
        return subprocess.run(["sh", "-c", script], stdout=subprocess.PIPE, text=True,
                              timeout=PATIENCE).stdout


class Steps(unittest.TestCase):
    def master(self, *settings: str) -> Server:
        server = Server(self, *settings)
        server.fill()
        return server

    def master_and_replica(self) -> tuple[Server, Server]:
        master = self.master()
        replica = Server(self, f"replicaof 127.0.0.1 {master.port}")
        replica.await_master()
        self.expect_data(replica)
        return master, replica

    def expect_data(self, server: Server) -> None:
        self.assertEqual(server.send("DBSIZE"), str(KEYS + 1))
        self.assertEqual(server.send("GET", "lock:import"), "holder")
        self.assertGreater(int(server.send("PTTL", "lock:import")), 0)

    def expect_success(self, server: Server) -> None:
        self.assertEqual(server.paste(), "Done\nstatus 0\n")
        self.assertIn("appendonly yes", server.file.read_text())

    def expect_failure(self, server: Server, message: str) -> None:
        before = server.file.read_text()
        self.assertRegex(server.paste(), f"^FAILED: {message}.*\nstatus 1\n$")
        self.assertEqual(server.file.read_text(), before)

    def slow_down_saving(self, server: Server) -> None:
        """Makes a snapshot or a rewrite take half a second, so that the block must wait for it."""
        self.assertEqual(server.send("CONFIG", "SET", "rdb-key-save-delay", "5000"), "OK")

    def test_restart_keeps_keys_and_lock(self) -> None:
        master, replica = self.master_and_replica()
        for server in replica, master:
            self.slow_down_saving(server)
            self.expect_success(server)
        master.crash()
        replica.crash()
        replica.start()
        self.expect_data(replica)  # from its own disk, because the master is down
        master.start()
        replica.await_master()
        self.expect_data(master)
        self.expect_data(replica)

    def test_restart_without_the_steps_loses_everything(self) -> None:
        master, replica = self.master_and_replica()
        master.configure(block("A new server", "text"))
        master.stop()
        master.start()
        self.assertEqual(master.send("DBSIZE"), "0")
        wait_until(lambda: replica.send("DBSIZE") == "0")

    def test_running_snapshot_postpones_the_rewrite(self) -> None:
        server = self.master()
        self.slow_down_saving(server)
        server.send("BGSAVE")
        self.expect_success(server)
        server.crash()
        server.start()
        self.expect_data(server)

    def test_config_is_disabled(self) -> None:
        self.expect_failure(self.master('rename-command CONFIG ""'), "CONFIG SET")

    def test_password_is_missing(self) -> None:
        server = self.master()
        server.send("CONFIG", "SET", "requirepass", "secret")
        self.expect_failure(server, "CONFIG SET.*NOAUTH")

    def test_info_is_disabled(self) -> None:
        server = self.master('rename-command INFO ""')
        self.expect_failure(server, "the AOF is incomplete")
        server.send("CONFIG", "SET", "appendonly", "no")  # ends the process that rewrites

    def test_rewrite_fails_until_the_disk_has_room(self) -> None:
        server = self.master("logfile /dev/null")
        pid, limits = server.process.pid, resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (500, limits[1]))
        self.expect_failure(server, "the AOF is incomplete")
        server.send("CONFIG", "SET", "appendonly", "no")
        resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)
        self.slow_down_saving(server)
        self.expect_success(server)
        server.crash()
        server.start()
        self.expect_data(server)

    def test_server_has_only_arguments(self) -> None:
        server = Server(self)
        server.crash()
        arguments = ["--bind", "127.0.0.1", "--port", server.port, "--loglevel", "warning"]
        server.start(*arguments)
        server.fill()
        self.expect_failure(server, "CONFIG REWRITE")
        server.crash()
        server.start(*arguments, "--appendonly", "yes")
        self.expect_data(server)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
