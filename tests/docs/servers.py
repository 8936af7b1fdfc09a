"""What the tests of the manual need to start their own servers, and to wait for them."""
import contextlib
import socket
import time
from collections.abc import Callable, Iterator

PATIENCE = 60  # seconds; only a failing test waits so long


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the condition did not become true")
        time.sleep(0.02)


@contextlib.contextmanager
def reserved_port() -> Iterator[str]:
    """Yields a port of 127.0.0.1 that no parallel test gets, even while its server restarts."""
    # A bound socket keeps Linux from assigning the port again. With SO_REUSEADDR, the server can
    # still listen on that port.
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield str(reservation.getsockname()[1])
