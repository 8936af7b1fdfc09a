#!/usr/bin/env python3
"""Applies all of docs/deploying.md to one deployment, and adds the recipes of the pages beside it.

check_deployment.py <redis-lock> [<test>...]

The servers get a setting, a password or a right only if the page names it. Only Sentinel's times
are shorter than by default. CMakeLists.txt must name each class of tests.
"""
import os
import re
import subprocess
import sys
import tempfile
import unittest
from itertools import pairwise
from pathlib import Path

from pages import section_of
from servers import PATIENCE, reserve_port, temporary_folder, wait_until

PROJECT = Path(__file__).resolve().parents[2]
DOCS = PROJECT / "docs"
SERVER_PASSWORD = "of-the-servers"
SENTINEL_PASSWORD = "of-the-sentinels"
LOCK = "lock:once:nightly-report"


def find(pattern: str, page: str, heading: str) -> str:
    """Returns the first match in a section, or only its group if `pattern` has one.

    A space in `pattern` also matches a line break.
    """
    found = re.search(pattern.replace(" ", r"\s+"), section_of(DOCS / page, heading))
    if not found:
        raise LookupError(f'"{heading}" in {page} has nothing that matches {pattern}')
    return found[found.lastindex or 0]


def named_settings(*lines: str) -> list[str]:
    """Returns those of the lines whose setting the page names for a new server."""
    text = section_of(DOCS / "deploying.md", "A new server")
    return [line for line in lines if f"`{line.split()[0]}`" in text]


def further_rights(deployment: str) -> str:
    return find(f"# {deployment}: (.*)", "deploying.md", "Failovers")


class Server:
    """A server or a sentinel that runs until the end of `test`."""

    def __init__(self, test: unittest.TestCase, password: str) -> None:
        self.test = test
        self.password = password
        self.folder = temporary_folder(test)
        self.port = reserve_port(test)

    def configure(self, *lines: str) -> None:
        with (self.folder / "redis.conf").open("a", encoding="utf-8") as file:
            print(*lines, sep="\n", file=file)

    def start(self, *arguments: str) -> None:
        """Starts the server in a new working folder each time, as a new container would."""
        program = os.environ.get("REDIS_LOCK_TEST_SERVER", "redis-server")
        self.process = subprocess.Popen(
            [program, self.folder / "redis.conf", "--bind", "127.0.0.1", "--port", self.port,
             *arguments], cwd=tempfile.mkdtemp(dir=self.folder))
        self.test.addCleanup(self.crash)
        wait_until(lambda: self.send("PING") == ["PONG"])

    def crash(self) -> None:
        self.process.kill()
        self.process.wait()

    def send(self, command: str) -> list[str]:
        """Returns the words of the reply."""
        login = ["-a", self.password] if self.password else []
        return subprocess.run(["redis-cli", "-h", "127.0.0.1", "-p", self.port, *login,
                               *command.split()],
                              capture_output=True, text=True, timeout=PATIENCE).stdout.split()

    def values_of(self, field: str, command: str) -> list[str]:
        """Returns the word after each `field` in the reply."""
        return [value for name, value in pairwise(self.send(command)) if name == field]


def new_server(test: unittest.TestCase, deployment: str, *settings: str,
               password: str = SERVER_PASSWORD) -> Server:
    """Starts a server with the page's settings and user. An empty `password` means none."""
    server = Server(test, password)
    user = find("ACL SETUSER (.*)", "deploying.md", "A user for the locks")
    server.configure(find("```text([^`]*)", "deploying.md", "A new server"),
                     *named_settings(f"dir {server.folder}", f'requirepass "{password}"',
                                     f'masterauth "{password}"'),
                     f"user {user} {further_rights(deployment)}",
                     "repl-diskless-sync-delay 0", *settings)
    server.start()
    return server


class Group:
    """A master, two replicas and three sentinels. An empty password means none."""

    def __init__(self, test: unittest.TestCase, server_password: str = SERVER_PASSWORD,
                 sentinel_password: str = SENTINEL_PASSWORD, has_auth_pass: bool = True,
                 down_after_ms: int = 5000, replica_settings: tuple[str, str] = ("", "")) -> None:
        self.master = new_server(test, "Sentinel", password=server_password)
        self.replicas = [new_server(test, "Sentinel", f"replicaof 127.0.0.1 {self.master.port}",
                                    setting, password=server_password)
                         for setting in replica_settings]
        wait_until(self.replicas_pass_check)
        self.sentinels = [Server(test, sentinel_password) for _ in range(3)]
        for sentinel in self.sentinels:
            sentinel.configure(f'requirepass "{sentinel_password}"',
                               f"sentinel monitor mymaster 127.0.0.1 {self.master.port} 2",
                               f"sentinel down-after-milliseconds mymaster {down_after_ms}",
                               "sentinel failover-timeout mymaster 10000")
            if server_password and has_auth_pass:
                auth_pass = find("`(sentinel auth-pass [^`]*)`", "deploying.md", "A new server")
                sentinel.configure(auth_pass.replace("<password>", server_password))
            sentinel.start("--sentinel")

    def replicas_pass_check(self) -> bool:
        command = find("each replica's `([^`]*)`", "deploying.md", "Failovers")
        state = find("each replica's `[^`]*` shows `([^`]*)`", "deploying.md", "Failovers")
        return all(state in replica.send(command) for replica in self.replicas)

    def sentinels_that_pass_check(self) -> int:
        reply = find("each sentinel replies `([^`]*)`", "deploying.md", "Failovers")
        command = find("each sentinel replies `[^`]*` to `([^`]*)`", "deploying.md", "Failovers")
        listing = find("In its `([^`]*)`", "deploying.md", "Failovers")
        field = find("each replica's `([^`]*)` must be", "deploying.md", "Failovers")
        values = [find("must be just `([^`]*)`", "deploying.md", "Failovers")] * len(self.replicas)
        return sum(sentinel.send(command)[:1] == [reply]
                   and sentinel.values_of(field, listing) == values for sentinel in self.sentinels)

    def await_check(self) -> None:
        wait_until(lambda: self.sentinels_that_pass_check() == len(self.sentinels))

    def await_new_master(self) -> Server:
        def promoted() -> list[Server]:
            address = self.sentinels[0].send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
            return [replica for replica in self.replicas if replica.port in address]
        wait_until(lambda: bool(promoted()))
        return promoted()[0]


def uri_of(scheme: str, servers: list[Server]) -> str:
    """Returns the page's URI for the scheme, with the addresses of `servers`."""
    uri = find(rf"redis\+{scheme}://.*", "deploying.md", "Failovers")
    return re.sub("@[^/?]*", "@" + ",".join(f"127.0.0.1:{each.port}" for each in servers), uri)


def for_command(uri: str) -> str:
    """Returns a URI of the page with the parameters that the page gives the command."""
    replaced = find("in its URI, replace `([^`]*)`", "deploying.md", "Failovers")
    parameters = find("in its URI, replace `[^`]*` with `([^`]*)`", "deploying.md", "Failovers")
    return re.sub(f"{replaced}=[^&]*", parameters, uri)


class NightlyJob:
    """The crontab line of docs/command.md, with a job that works until finish() is called."""

    def __init__(self, test: unittest.TestCase, uri: str) -> None:
        self.test = test
        self.uri = uri
        self.folder = temporary_folder(test)
        self.hosts: list[subprocess.Popen[bytes]] = []
        uri_file = re.sub("redis://[^']*", for_command(uri),
                          find("REDIS_URL=.*", "command.md", "The URI"))
        (self.folder / "redis-lock.env").write_text(uri_file, encoding="utf-8")
        (self.folder / "redis-lock").symlink_to(Path(sys.argv[1]).resolve())
        report = self.folder / "report"
        report.write_text("#!/bin/sh\necho >>runs\nuntil [ -e go ]; do sleep 0.1; done\n")
        report.chmod(0o755)

    def start_on_a_host(self) -> None:
        line = find(r"\* \* \* (.*)", "command.md", "cron")
        command = re.sub("/usr/local/bin/|/etc/", "./", line)
        # If the line lost its --uri-file, it must not reach a Redis of this machine.
        variables = {"PATH": "/usr/bin:/bin", "REDIS_URL": f"unix://{self.folder}/none"}
        host = subprocess.Popen(f"exec {command}", shell=True, cwd=self.folder, env=variables)
        self.test.addCleanup(host.wait)
        self.test.addCleanup(host.kill)
        self.hosts.append(host)

    def runs(self) -> int:
        runs = self.folder / "runs"
        return runs.read_text().count("\n") if runs.exists() else 0

    def has_marker(self) -> bool:
        """Reads the marker through the unchanged URI, which the page gives other programs."""
        show = [self.folder / "redis-lock", "show", "--uri", self.uri, "--once", "nightly-report"]
        return subprocess.run(show, timeout=PATIENCE).returncode == 0

    def finish(self) -> list[int]:
        """Returns the hosts' exit statuses."""
        (self.folder / "go").touch()
        return [host.wait(PATIENCE) for host in self.hosts]


def await_renewal(master: Server) -> None:
    times_left = [int(*master.send(f"PTTL {LOCK}"))]

    def has_grown() -> bool:
        times_left.append(int(*master.send(f"PTTL {LOCK}")))
        return times_left[-1] > times_left[-2]
    wait_until(has_grown)


class Deployment(unittest.TestCase):
    def test_job_survives_crash_of_master(self) -> None:
        group = Group(self)
        group.await_check()
        login = find("append `([^`]*)…`", "deploying.md", "Failovers") + SENTINEL_PASSWORD
        job = NightlyJob(self, uri_of("sentinel", group.sentinels) + login)
        job.start_on_a_host()
        wait_until(lambda: job.runs() == 1)
        job.start_on_a_host()
        wait_until(lambda: "blocked_clients:1" in group.master.send("INFO clients"))
        (holder,) = group.master.send(f"GET {LOCK}")
        wait_until(lambda: all(each.send(f"GET {LOCK}") == [holder] for each in group.replicas))

        group.master.crash()
        master = group.await_new_master()
        await_renewal(master)
        self.assertEqual(master.send(f"GET {LOCK}"), [holder])
        self.assertEqual(job.finish(), [0, 0])
        self.assertEqual(job.runs(), 1)
        self.assertTrue(job.has_marker())

    def test_job_runs_once_on_cluster(self) -> None:
        server = new_server(self, "Cluster", "cluster-enabled yes", "cluster-announce-ip 127.0.0.1",
                            f"cluster-port {reserve_port(self)}")
        server.send("CLUSTER ADDSLOTSRANGE 0 16383")
        job = NightlyJob(self, uri_of("cluster", [server]))
        job.start_on_a_host()
        job.start_on_a_host()
        self.assertEqual(job.finish(), [0, 0])
        self.assertEqual(job.runs(), 1)
        self.assertTrue(job.has_marker())
        # Some rights are needed only while a slot migrates.
        self.assertEqual(further_rights("Cluster"),
                         find("cluster: each server (.*)", "acl.md", "Minimum ACL"))

    def test_command_has_the_parameters_of_its_own_page(self) -> None:
        self.assertEqual(for_command(uri_of("sentinel", [])).partition("?")[2],
                         find(r"REDIS_URL=.*\?(.*)'", "command.md", "The URI"))

    def test_lock_survives_restart_in_another_folder(self) -> None:
        server = new_server(self, "Sentinel")
        server.send(f"SET {LOCK} holder")
        server.crash()
        server.start()
        self.assertEqual(server.send(f"GET {LOCK}"), ["holder"])


class Diagnosis(unittest.TestCase):
    """The page's check finds a group that cannot fail over."""

    def test_check_fails_without_auth_pass(self) -> None:
        group = Group(self, has_auth_pass=False)
        # A sentinel that cannot log in reports the master as down after down-after-milliseconds.
        # With a login, the sentinels would have found each other by then.
        for sentinel in group.sentinels:
            wait_until(lambda: "s_down" in "".join(sentinel.send("SENTINEL MASTER mymaster")))
        self.assertEqual(group.sentinels_that_pass_check(), 0)

    def test_check_fails_if_sentinels_cannot_use_a_replica(self) -> None:
        group = Group(self)
        group.await_check()
        group.replicas[0].send("ACL SETUSER default -ping")
        wait_until(lambda: group.sentinels_that_pass_check() == 0)
        self.assertTrue(group.replicas_pass_check())

    def test_check_fails_before_an_unreachable_replica_counts_as_down(self) -> None:
        # One replica announces a port at which nothing listens. The sentinels would flag it with
        # s_down only after an hour, so the check must not depend on that flag.
        group = Group(self, down_after_ms=3_600_000,
                      replica_settings=("", f"replica-announce-port {reserve_port(self)}"))
        for sentinel in group.sentinels:
            wait_until(lambda: sentinel.send("SENTINEL CKQUORUM mymaster")[:1] == ["OK"]
                       and len(sentinel.values_of("flags", "SENTINEL REPLICAS mymaster")) == 2)
        wait_until(lambda: group.sentinels_that_pass_check() == 0)


class Runbook(unittest.TestCase):
    def fail_over(self, server_password: str, sentinel_password: str) -> None:
        group = Group(self, server_password, sentinel_password)
        group.await_check()
        line = find("```sh (.*)", "failover.md", "Runbook: a planned failover")
        line = line.replace("s1 26379", f"127.0.0.1 {group.sentinels[0].port}")
        for name, password in ("SERVER", server_password), ("SENTINEL", sentinel_password):
            line = line.replace(f"{name}_PASSWORD=''", f"{name}_PASSWORD='{password}'")
        subprocess.run(line, shell=True, cwd=PROJECT, check=True)
        self.assertIn(group.await_new_master().port, group.master.send("ROLE"))

    def test_with_passwords(self) -> None:
        self.fail_over(SERVER_PASSWORD, SENTINEL_PASSWORD)

    def test_without_passwords(self) -> None:
        self.fail_over("", "")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1] + sys.argv[2:], verbosity=2)
