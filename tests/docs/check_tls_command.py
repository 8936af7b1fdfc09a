#!/usr/bin/env python3
"""Checks that the command under "TLS" in docs/install.md builds a program that locks over TLS.

check_tls_command.py <compiler> <include folder of hiredis> <library folder of hiredis>
"""
import contextlib
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]


def documented_command() -> str:
    page = (PROJECT / "docs/install.md").read_text(encoding="utf-8")
    section = page.split("\n## TLS\n")[1].split("\n## ")[0]
    return section.split("```sh\n")[1].split("```")[0]


def build_report(folder: Path, compiler: str, headers: str, libraries: str) -> None:
    """Runs the command unchanged, with a `c++` that finds the given hiredis first."""
    (folder / "third_party").mkdir()
    (folder / "third_party/redis_lock").symlink_to(PROJECT)
    shutil.copy(PROJECT / "tests/docs/tls_report.cpp", folder / "report.cpp")
    invocation = shlex.join([compiler, "-I", headers, "-L", libraries])
    script = f'c++() {{ {invocation} "$@"; }}\n{documented_command()}'
    subprocess.run(["bash", "-exc", script], cwd=folder, check=True)


@contextlib.contextmanager
def tls_server(folder: Path) -> Iterator[str]:
    """Runs a server that accepts only TLS, and yields its URI."""
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
         "-nodes", "-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1",
         "-out", "server.crt", "-keyout", "server.key"], cwd=folder, check=True)
    # A bound socket keeps Linux from assigning the port to a parallel test. With SO_REUSEADDR, the
    # server can still listen on that port.
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        port = reservation.getsockname()[1]
        command = [os.environ.get("REDIS_LOCK_TEST_SERVER", "redis-server"), "--save", "",
                   "--bind", "127.0.0.1", "--port", "0", "--tls-port", str(port),
                   "--tls-cert-file", "server.crt", "--tls-key-file", "server.key",
                   "--tls-auth-clients", "no"]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as server:
            try:
                await_ready(server)
                yield f"rediss://127.0.0.1:{port}?ca_file={folder}/server.crt"
            finally:
                server.kill()


def await_ready(server: subprocess.Popen[str]) -> None:
    assert server.stdout
    for line in server.stdout:
        print(line, end="", flush=True)
        if "Ready to accept connections" in line:
            return
    sys.exit("The server did not start")


def main(compiler: str, headers: str, libraries: str) -> int:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        build_report(folder, compiler, headers, libraries)
        with tls_server(folder) as uri:
            patient_uri = f"{uri}&connect_timeout=60s&command_timeout=60s"  # for a busy machine
            return subprocess.call([folder / "report", patient_uri],
                                   env=dict(os.environ, LD_LIBRARY_PATH=libraries))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
