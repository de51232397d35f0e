"""Loopback ports for servers that cannot choose their own, or that must restart at the same address."""

import random
import socket
from contextlib import ExitStack, suppress

from .waiting import Failure

# Below the ports that the kernel assigns, and above those of the JavaScript client's tests.
PORTS = range(30_000, 32_768)
MAX_ATTEMPTS = 1_000


def free_port(count: int = 1) -> int:
    """Reserves `count` consecutive TCP ports until this process ends, and returns the first.

    The reservation is a UDP socket with the same number. It excludes every other user of this function, also while
    the server is down, and the kernel releases it however this process ends.
    """
    for _ in range(MAX_ATTEMPTS):
        first = random.SystemRandom().randrange(PORTS.start, PORTS.stop - count)
        with suppress(OSError), ExitStack() as stack:
            locks = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(count)]
            for port, lock in enumerate(locks, first):
                lock.bind(("127.0.0.1", port))
                socket.create_server(("127.0.0.1", port)).close()
            for lock in locks:
                lock.detach()
            return first
    raise Failure(f"cannot reserve {count} consecutive ports in {PORTS}")


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def accepts_connections(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
