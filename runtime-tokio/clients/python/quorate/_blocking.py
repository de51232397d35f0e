"""The blocking runtime: `http.client` and threads."""

from __future__ import annotations

import http.client
import socket
import ssl
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, TypeVar, cast

from ._runtime import CHUNK_BYTES, Body, Head, Node, is_readable, pieces

T = TypeVar("T")


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    # If this thread has an event loop, it must not adopt our generators: it would close them when it stops.
    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, None)
    try:
        work.send(None)
    except StopIteration as finished:
        return cast(T, finished.value)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    raise RuntimeError("a blocking call tried to suspend")


def iterate(items: AsyncGenerator[T, None]) -> Generator[T, None, None]:
    """Iterates over an asynchronous generator that never suspends."""

    async def advance() -> T:
        return await anext(items)

    async def close() -> None:
        await items.aclose()

    try:
        while True:
            try:
                item = run(advance())
            except StopAsyncIteration:
                return
            yield item
    finally:
        run(close())


@contextmanager
def _protocol_errors() -> Iterator[None]:
    try:
        yield
    except http.client.HTTPException as error:
        raise ConnectionError(repr(error)) from error


class _Connection:
    def __init__(self, node: Node, tls: ssl.SSLContext | None, timeout: float) -> None:
        self._http = (
            http.client.HTTPSConnection(node.host, node.port, timeout=timeout, context=tls)
            if tls
            else http.client.HTTPConnection(node.host, node.port, timeout=timeout)
        )
        try:
            self._http.connect()
        except BaseException:
            self._http.close()
            raise
        self._socket: socket.socket = self._http.sock
        self._response: http.client.HTTPResponse | None = None
        self._sent_all = False
        self._in_use = threading.Lock()

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body, timeout: float) -> Head:
        self._sent_all, is_chunked = False, "Transfer-Encoding" in headers
        with self._in_use, _protocol_errors():
            self._socket.settimeout(timeout)
            self._http.putrequest(method, target, skip_host=True, skip_accept_encoding=True)
            for name, value in headers.items():
                self._http.putheader(name, value)
            # A server that refuses an upload may close the connection early. Its response has the reason.
            with suppress(ConnectionError, ssl.SSLEOFError):
                self._http.endheaders()
                async for piece in pieces(body):
                    self._http.send(b"%x\r\n%b\r\n" % (len(piece), piece) if is_chunked else piece)
                if is_chunked:
                    self._http.send(b"0\r\n\r\n")
                self._sent_all = True
            self._response = self._http.getresponse()
        return Head(self._response.status, {name.lower(): value for name, value in self._response.getheaders()})

    async def read(self, timeout: float) -> bytes:
        with self._in_use, _protocol_errors():
            if self._response is None:
                return b""
            if not self._response.isclosed():
                self._socket.settimeout(timeout)
            piece = self._response.read1(CHUNK_BYTES)
            if not piece:
                if self._response.length:
                    raise ConnectionError(f"the response lacks its last {self._response.length} bytes")
                self._response.close()
                self._response = None
            return piece

    def is_reusable(self) -> bool:
        with self._in_use:
            is_idle = self._sent_all and self._response is None and self._http.sock is not None
            return is_idle and not is_readable(self._socket.fileno())

    def interrupt(self) -> None:
        with suppress(OSError):
            # `SSLSocket.shutdown` would discard the TLS state while another thread uses it.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        # A thread that is using the connection closes it itself. A suspended iterator may never do so.
        if self._in_use.acquire(blocking=False):
            try:
                self._release()
            finally:
                self._in_use.release()

    def close(self) -> None:
        with self._in_use:
            self._release()

    def _release(self) -> None:
        if self._response is not None:
            self._response.close()
        self._http.close()


class _Flag:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout: float) -> bool:
        return self._event.wait(max(timeout, 0))


class BlockingRuntime:
    """Implements `Runtime` by blocking the calling thread."""

    async def connect(self, node: Node, tls: ssl.SSLContext | None, timeout: float) -> _Connection:
        return _Connection(node, tls, timeout)

    def flag(self) -> _Flag:
        return _Flag()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        threading.Thread(target=run, args=(work,), name="quorate", daemon=True).start()

    def shield(self, items: AsyncGenerator[T, None]) -> AsyncGenerator[T, None]:
        return items

    async def file_io(self, operation: Callable[[], T]) -> T:
        return operation()
