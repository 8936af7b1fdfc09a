"""A Redis that accepts only TLS and a password, for the tests of the manual."""
import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def tls_server(folder: Path) -> Iterator[str]:
    """Runs the server, and yields its URI. The server logs each write in `folder`/appendonly*."""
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
                   "--appendonly", "yes", "--appendfsync", "always", "--requirepass", "p/w",
                   "--bind", "127.0.0.1", "--port", "0", "--tls-port", str(port),
                   "--tls-cert-file", "server.crt", "--tls-key-file", "server.key",
                   "--tls-auth-clients", "no"]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as server:
            try:
                await_ready(server)
                yield (f"rediss://default:p%2Fw@127.0.0.1:{port}?ca_file={folder}/server.crt"
                       "&connect_timeout=60s&command_timeout=60s")  # for a busy machine
            finally:
                server.kill()


def await_ready(server: subprocess.Popen[str]) -> None:
    assert server.stdout
    for line in server.stdout:
        print(line, end="", flush=True)
        if "Ready to accept connections" in line:
            return
    sys.exit("The server did not start")
