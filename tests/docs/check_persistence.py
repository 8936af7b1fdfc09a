#!/usr/bin/env python3
"""Follows the manual's instructions for keeping data, on new servers and on servers in use.

check_persistence.py <folder of the manual>

After the steps under "A server with data", the server must start again, and must lose no key. If a
step fails, the block must say so. The block must never change the server's configuration file.
"""
import os
import re
import resource
import subprocess
import sys
import unittest
from pathlib import Path

from pages import section_of
from servers import PATIENCE, reserve_port, temporary_folder, wait_until

KEYS = 100
PAGE_OF_SECTION = {
    "What each server needs": "deploying.md",
    "A new server": "deploying.md",
    "A server with data": "existing-server.md",
    "If a restart has dropped writes": "existing-server.md",
}


def section(heading: str) -> str:
    return section_of(Path(sys.argv[1], PAGE_OF_SECTION[heading]), heading)


def block(heading: str, language: str) -> str:
    return section(heading).split(f"```{language}\n")[1].split("```")[0]


def inline_code(before: str) -> str:
    """Returns the code that follows the words `before` in the steps."""
    steps = " ".join(section("A server with data").split())
    (code,) = re.findall(f"{re.escape(before)} `([^`]+)`", steps)
    return str(code)


def states_to_skip() -> set[str]:
    """Returns the lines of INFO that a server must show to be skipped."""
    paragraph = section("A server with data").split("\nSkip any server")[1].split("\n\n")[0]
    return set(re.findall(r"`(aof_\w+:\w+)`", paragraph))


def states_of_step_4() -> set[str]:
    """Returns the lines of INFO that step 4 checks. Unless it names any, it means those above."""
    step = section("A server with data").split("\n4. ")[1].split("\n\n")[0]
    return set(re.findall(r"`(aof_\w+:\w+)`", step)) or states_to_skip()


def states_to_keep_present_data() -> set[str]:
    """Returns the lines of INFO that allow a restart after writes were dropped."""
    advice = " ".join(section("If a restart has dropped writes").split())
    if re.search(r"four states[^]]*\]\(#a-server-with-data\)", advice):
        return states_to_skip()
    return set(re.findall(r"`(aof_\w+:\w+)`", advice))


def states_without_eviction() -> set[str]:
    """Returns the lines of INFO of which a server must show at least one."""
    return set(re.findall(r"`(maxmemory\w*:\w+)`", section("What each server needs")))


class Server:
    """A Redis that has only snapshots, and runs until the end of `test`.

    With `as_admin`, commands are sent as a user with all rights, instead of the user `default`.
    """

    def __init__(self, test: unittest.TestCase, *settings: str, as_admin: bool = False) -> None:
        self.port = reserve_port(test)
        self.cli = ["redis-cli", "-h", "127.0.0.1", "-p", self.port]
        self.file = temporary_folder(test) / "redis.conf"
        self.configure("bind 127.0.0.1", f"port {self.port}", "save 3600 1", "loglevel warning",
                       "repl-diskless-sync-delay 0", *settings)
        if as_admin:
            self.configure("user admin on >secret ~* +@all")
            self.cli = ["env", "REDISCLI_AUTH=secret", *self.cli, "--user", "admin"]
        self.test = test
        self.start()

    def configure(self, *lines: str) -> None:
        with self.file.open("a", encoding="utf-8") as file:
            print(*lines, sep="\n", file=file)

    def save_default_user(self) -> None:
        """Replaces the user's line in the file with the one from ACL LIST."""
        line = re.compile("^user default .*", re.MULTILINE)
        (current,) = line.findall(self.send("ACL", "LIST"))
        self.file.write_text(line.sub(current, self.file.read_text()))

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

    def version(self, product: str) -> tuple[int, ...]:
        """Returns the version of "redis" or "valkey" that INFO reports, or () if there is none."""
        found = re.search(rf"^{product}_version:(\d+)\.(\d+)", self.send("INFO"), re.MULTILINE)
        return tuple(map(int, found.groups())) if found else ()

    def shows(self, lines: set[str]) -> bool:
        return lines <= set(self.send("INFO", "persistence").split())

    def may_evict(self) -> bool:
        return states_without_eviction().isdisjoint(self.send("INFO", "memory").split())

    def fill_disk(self) -> None:
        """Makes rewrites fail. Unlike file permissions, a limit on file sizes also binds root."""
        _, hard_limit = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.prlimit(self.process.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE, (500, hard_limit))

    def free_disk(self) -> None:
        resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE,
                         resource.getrlimit(resource.RLIMIT_FSIZE))

    def await_master(self) -> None:
        wait_until(lambda: "connected" in self.send("ROLE").split())

    def fill(self) -> None:
        self.send("EVAL", f"for i = 1, {KEYS} do redis.call('SET', 'customer:' .. i, i) end", "0")
        self.send("SET", "lock:import", "holder", "NX", "PX", "3600000")

    def paste(self, commands: str) -> str:
        """Returns the commands' output and status. The status is missing if the shell exits."""
        script = f'cli() {{ {" ".join(self.cli)} "$@"; }}\n{commands}\necho "status $?"'
        return subprocess.run(["sh", "-c", script], stdout=subprocess.PIPE, text=True,
                              cwd=self.file.parent, timeout=PATIENCE).stdout


class Steps(unittest.TestCase):
    def master(self, *settings: str, as_admin: bool = False) -> Server:
        server = Server(self, *settings, as_admin=as_admin)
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

    def paste_block(self, server: Server) -> str:
        before = server.file.read_text()
        output = server.paste(block("A server with data", "sh"))
        self.assertEqual(server.file.read_text(), before)
        return output

    def expect_success(self, server: Server) -> None:
        self.assertEqual(self.paste_block(server), "Done, but not saved: see step 4\nstatus 0\n")

    def expect_failure(self, server: Server, message: str) -> None:
        self.assertRegex(self.paste_block(server), f"^FAILED: {message}.*\nstatus 1\n$")

    def expect_refusal(self, server: Server) -> None:
        """Checks that the block refuses the rights of the user `default`, and changes nothing."""
        users = server.send("ACL", "LIST")
        self.expect_failure(server, "the rights")
        self.assertIn("aof_enabled:0", server.send("INFO", "persistence"))
        self.assertEqual(server.send("ACL", "LIST"), users)

    def back_up(self, server: Server) -> None:
        """Follows step 2."""
        self.assertRegex(server.paste(inline_code("Back up the data with")), "status 0\n$")
        self.assertRegex(server.file.with_name("HOST-PORT.rdb").read_bytes(), b"^(REDIS|VALKEY)")

    def save_setting(self, *servers: Server) -> None:
        """Follows step 4."""
        for server in servers:
            self.assertTrue(server.shows(states_of_step_4()))
        for server in servers:
            server.configure(inline_code("the setting"))

    def slow_down_saving(self, server: Server) -> None:
        """Makes a snapshot or a rewrite take half a second, so that the block must wait for it."""
        self.assertEqual(server.send("CONFIG", "SET", "rdb-key-save-delay", "5000"), "OK")

    def test_restart_keeps_keys_and_lock(self) -> None:
        master, replica = self.master_and_replica()
        for server in replica, master:
            self.back_up(server)
            self.slow_down_saving(server)
            self.expect_success(server)
        self.save_setting(replica, master)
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

    def test_new_server_keeps_keys_and_lock(self) -> None:
        cache = "maxmemory 1gb", "maxmemory-policy allkeys-lru"
        self.assertTrue(Server(self, *cache).may_evict())
        self.assertFalse(Server(self, "maxmemory-policy allkeys-lru").may_evict())

        server = self.master(*cache, block("A new server", "text"))
        self.assertFalse(server.may_evict())
        self.assertTrue(server.shows(states_to_skip()))
        self.assertEqual(server.send("CONFIG", "GET", "appendfsync"), "appendfsync\nalways")
        self.assertEqual(server.send("CONFIG", "GET", "save"), "save")
        server.send("CONFIG", "SET", "maxmemory", "1")
        self.assertRegex(server.send("SET", "further", "key"), "^OOM")
        server.crash()
        server.start()
        self.expect_data(server)

    def test_running_snapshot_postpones_the_rewrite(self) -> None:
        server = self.master()
        self.slow_down_saving(server)
        server.send("BGSAVE")
        self.expect_success(server)
        self.save_setting(server)
        server.crash()
        server.start()
        self.expect_data(server)

    def test_config_is_disabled(self) -> None:
        self.expect_failure(self.master('rename-command CONFIG ""'), "CONFIG SET")

    def test_password_is_missing(self) -> None:
        server = self.master()
        server.send("CONFIG", "SET", "requirepass", "secret")
        self.expect_failure(server, "the rights")
        self.assertIn("NOAUTH", server.paste(inline_code("Nothing has changed. Run")))

    def test_info_is_disabled(self) -> None:
        server = self.master('rename-command INFO ""')
        self.expect_failure(server, "the AOF is incomplete")
        server.send("CONFIG", "SET", "appendonly", "no")  # ends the process that rewrites

    def test_rewrite_fails_until_the_disk_has_room(self) -> None:
        server = self.master("logfile /dev/null")
        server.fill_disk()
        self.expect_failure(server, "the AOF is incomplete")
        server.send("CONFIG", "SET", "appendonly", "no")
        server.free_disk()
        self.slow_down_saving(server)
        self.expect_success(server)
        self.save_setting(server)
        server.crash()
        server.start()
        self.expect_data(server)

    def master_whose_first_rewrite_failed(self) -> Server:
        """Returns a server with a snapshot, a saved `appendonly yes`, and a full disk."""
        # "hz 1" slows the server's retries, so that they rarely overlap with a test's commands.
        server = self.master("logfile /dev/null", "hz 1")
        self.assertEqual(server.send("SAVE"), "OK")
        server.configure("appendonly yes")
        server.fill_disk()
        self.assertEqual(server.send("CONFIG", "SET", "appendonly", "yes"), "OK")
        wait_until(lambda: server.shows({"aof_enabled:1", "aof_last_bgrewrite_status:err"}))
        return server

    def master_whose_later_rewrite_failed(self) -> Server:
        """Returns a server whose disk has room again, but which does not retry the rewrite."""
        server = self.master("logfile /dev/null", "appendonly yes", "appendfsync always")
        server.fill_disk()
        server.send("BGREWRITEAOF")
        wait_until(lambda: server.shows({"aof_last_bgrewrite_status:err"}))
        server.free_disk()
        return server

    def repeat_rewrite(self, server: Server) -> None:
        """Follows the remedy for an incomplete AOF that was on before."""
        remedy = inline_code("left the AOF on, run")
        # A retry that the server began on the full disk would still fail.
        wait_until(lambda: server.shows({"aof_rewrite_in_progress:0"}))
        server.paste(remedy)
        self.expect_success(server)

    def test_failed_later_rewrite_is_repeated(self) -> None:
        server = self.master_whose_later_rewrite_failed()
        self.expect_failure(server, "the AOF is incomplete")
        self.repeat_rewrite(server)
        server.crash()
        server.start()
        self.expect_data(server)

    def test_only_a_successful_rewrite_allows_the_restart_after_dropped_writes(self) -> None:
        server = self.master_whose_later_rewrite_failed()
        self.assertFalse(server.shows(states_to_keep_present_data()))
        server.send("BGREWRITEAOF")
        wait_until(lambda: server.shows(states_to_keep_present_data()))

    def test_failed_first_rewrite_is_not_skipped(self) -> None:
        server = self.master_whose_first_rewrite_failed()
        self.assertFalse(server.shows(states_to_skip()))
        self.expect_failure(server, "the AOF is incomplete")
        server.free_disk()
        self.repeat_rewrite(server)
        self.save_setting(server)
        server.crash()
        server.start()
        self.expect_data(server)
        self.assertTrue(server.shows(states_to_skip()))

    def test_failed_first_rewrite_does_not_pass_step_4(self) -> None:
        self.assertFalse(self.master_whose_first_rewrite_failed().shows(states_of_step_4()))

    def test_unfinished_first_rewrite_is_not_skipped(self) -> None:
        for command in "PING", "BGSAVE":  # a running snapshot postpones the rewrite
            with self.subTest(command):
                server = self.master(f"rdb-key-save-delay {PATIENCE * 10**6 // KEYS}")
                server.send(command)
                self.assertEqual(server.send("CONFIG", "SET", "appendonly", "yes"), "OK")
                is_skipped = server.shows(states_to_skip())
                server.send("CONFIG", "SET", "appendonly", "no")  # ends the process that rewrites
                server.send("SHUTDOWN", "NOSAVE")  # ends the process that takes the snapshot
                self.assertFalse(is_skipped)

    def test_server_has_only_arguments(self) -> None:
        server = Server(self)
        server.crash()
        arguments = ["--bind", "127.0.0.1", "--port", server.port, "--loglevel", "warning"]
        server.start(*arguments)
        server.fill()
        self.expect_success(server)
        server.crash()
        server.start(*arguments, "--appendonly", "yes")
        self.expect_data(server)

    def test_user_comes_from_an_included_file(self) -> None:
        server = Server(self)
        server.crash()
        server.file.with_name("users.conf").write_text("user shop on >secret ~* +@all\n")
        server.configure("include users.conf")
        server.start()
        server.fill()
        self.expect_success(server)
        self.save_setting(server)
        server.crash()
        server.start()
        self.expect_data(server)
        self.assertIn("shop", server.send("ACL", "USERS").split())

    def test_default_user_is_on_and_lacks_a_command(self) -> None:
        self.expect_refusal(self.master("user default on nopass ~* +@all -incr"))

    def test_default_user_is_off_and_lacks_rights(self) -> None:
        sample = Server(self)
        remedy = inline_code("is `off`, run")
        restrictions = ["off", "off ~* +@all -incr", "off ~cache:* +@all"]
        if sample.version("redis") >= (7, 0):  # Valkey reports 7.2 here
            restrictions += ["off %R~* +@all", "off (~cache:* +get)"]
        if sample.version("valkey") >= (9, 1):
            restrictions.append("off ~* +@all db=1")
            remedy += " " + inline_code("on Valkey 9.1 add")
        for rules in restrictions:
            with self.subTest(rules):
                server = self.master(f"user default {rules}", "appendfsync always", as_admin=True)
                self.expect_refusal(server)
                self.assertEqual(server.paste(remedy), "OK\nstatus 0\n")
                server.save_default_user()
                self.expect_success(server)
                self.save_setting(server)
                server.paste("printf '%s\\n' MULTI 'SET order paid' 'INCR orders' EXEC | cli")
                server.send("EVAL", "redis.call('SET', 'job', 'done') redis.call('INCR', 'jobs')",
                            "0")
                server.crash()
                server.start()
                self.assertEqual(server.send("MGET", "order", "orders", "job", "jobs").split(),
                                 ["paid", "1", "done", "1"])
                self.assertIn("user default off", server.send("ACL", "LIST"))


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1], verbosity=2)
