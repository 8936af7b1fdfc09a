"""What the tests of the manual need to start their own servers, and to wait for them."""
import socket
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

PATIENCE = 60  # seconds; only a failing test waits so long


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the condition did not become true")
        time.sleep(0.02)


def temporary_folder(test: unittest.TestCase) -> Path:
    """Returns a folder that is removed at the end of `test`."""
    folder = tempfile.TemporaryDirectory()
    test.addCleanup(folder.cleanup)
    return Path(folder.name)


def reserve_port(test: unittest.TestCase) -> str:
    """Returns a port of 127.0.0.1 that belongs to `test` until its end."""
    # A bound socket keeps Linux from assigning the port to a parallel test, also during a restart.
    # With SO_REUSEADDR, the server can still listen on that port.
    reservation = socket.socket()
    test.addCleanup(reservation.close)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return str(reservation.getsockname()[1])
