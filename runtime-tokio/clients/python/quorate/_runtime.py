"""The operations in which the blocking and the asyncio client differ.

All other logic is written once, as coroutines over a `Runtime`. The blocking runtime never suspends, so its
coroutines finish in one step and need no event loop.
"""

from __future__ import annotations

import select
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar
from urllib.parse import quote, urlsplit

CHUNK_BYTES = 256 << 10
"""Bodies are sent and received in pieces of at most this size, and timeouts apply to each piece."""

T = TypeVar("T")
Body = bytes | AsyncIterator[bytes] | None


def now() -> float:
    """Returns monotonic seconds. On Linux they include the time for which the machine was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def is_readable(descriptor: int) -> bool:
    """Returns whether a read would not block. On an idle connection, this means that the peer has closed it."""
    if not hasattr(select, "poll"):
        return bool(select.select([descriptor], [], [], 0)[0])
    # `select` fails for descriptors above 1023.
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


async def pieces(body: Body) -> AsyncIterator[bytes]:
    """Yields a request body in pieces."""
    if isinstance(body, bytes):
        for start in range(0, len(body), CHUNK_BYTES):
            yield body[start : start + CHUNK_BYTES]
    elif body is not None:
        async for piece in body:
            yield piece


@dataclass(frozen=True)
class Node:
    """The parts of a node's URL."""

    secure: bool
    host: str
    port: int
    authority: str
    path: str

    @staticmethod
    def parse(url: str) -> Node:
        if not isinstance(url, str):
            raise TypeError("pass each node's URL as a separate string, as in Client(*urls)")
        parts = urlsplit(url)
        if "@" in parts.netloc:
            raise ValueError("a node's URL cannot contain credentials: pass `token`")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"{url!r} is not a node's URL: write it like http://127.0.0.1:4480")
        secure = parts.scheme == "https"
        path = quote(parts.path.rstrip("/"), safe="/%:@!$&'()*+,;=")
        authority = parts.netloc.encode("idna").decode()
        return Node(secure, parts.hostname, parts.port or (443 if secure else 80), authority, path)

    def __str__(self) -> str:
        return f"{'https' if self.secure else 'http'}://{self.authority}{self.path}"


@dataclass(frozen=True)
class Head:
    """A response's status and headers. Header names are in lower case."""

    status: int
    headers: Mapping[str, str]


class Connection(Protocol):
    """An HTTP/1.1 connection. Every failure of the network or the protocol is an `OSError`."""

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body, timeout: float) -> Head:
        """Sends a request and waits for the head of its response."""

    async def read(self, timeout: float) -> bytes:
        """Returns the next piece of the response's body, or no bytes once it is complete."""

    def is_reusable(self) -> bool:
        """Returns whether the last response is complete and the peer has not closed the connection."""

    def interrupt(self) -> None:
        """Makes a pending `send` or `read` of another thread or task fail."""

    def close(self) -> None:
        """Releases the socket."""


class Flag(Protocol):
    """A condition that is set once."""

    def set(self) -> None:
        """Sets the flag and wakes all waiters."""

    def is_set(self) -> bool:
        """Returns whether the flag is set."""

    async def wait(self, timeout: float) -> bool:
        """Waits for at most `timeout` seconds, and returns whether the flag is set."""


class Runtime(Protocol):
    """Connections, waiting and concurrency."""

    async def connect(self, node: Node, tls: ssl.SSLContext | None, timeout: float) -> Connection:
        """Opens a connection, including its TLS handshake."""

    def flag(self) -> Flag:
        """Returns a new flag."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs `work` in the background."""

    def shield(self, items: AsyncGenerator[T, None]) -> AsyncGenerator[T, None]:
        """Returns `items` in a form that survives the cancellation of a wait for its next item."""

    async def file_io(self, operation: Callable[[], T]) -> T:
        """Runs a blocking file operation."""
