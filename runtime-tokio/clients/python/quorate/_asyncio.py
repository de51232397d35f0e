"""The asyncio runtime: `h11` over asyncio's streams, and tasks."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, TypeVar

import h11

from ._runtime import CHUNK_BYTES, Body, Head, Node, is_readable, pieces

MAX_HEAD_BYTES = 64 << 10
"""Maximum size of a response's status line and headers."""

T = TypeVar("T")

# The event loop holds only weak references to tasks.
_background: set[asyncio.Task[None]] = set()


async def _within(timeout: float, work: Coroutine[Any, Any, T], close: Callable[[T], None] | None = None) -> T:
    """Like `asyncio.wait_for`, which before Python 3.12 can swallow a cancellation.

    `close` receives a result that was ready when the caller was cancelled.
    """
    task = asyncio.ensure_future(work)
    try:
        await asyncio.wait([task], timeout=timeout)
        if not task.done():
            raise TimeoutError("timed out")
        return task.result()
    except asyncio.CancelledError:
        if close and task.done() and not task.cancelled() and not task.exception():
            close(task.result())
        raise
    finally:
        _discard(task)


def _discard(task: asyncio.Task[Any]) -> None:
    """Cancels a task, and keeps asyncio from logging its error as unhandled."""
    task.cancel()
    task.add_done_callback(lambda done: done.cancelled() or done.exception())


class _Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._socket = writer.get_extra_info("socket")
        self._loop = asyncio.get_running_loop()
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEAD_BYTES)

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body, timeout: float) -> Head:
        if self._http.our_state is h11.DONE:
            self._http.start_next_cycle()
        self._write(h11.Request(method=method, target=target, headers=list(headers.items())))
        if body is None or (isinstance(body, bytes) and len(body) <= CHUNK_BYTES):
            self._write(h11.Data(body or b""))
            self._write(h11.EndOfMessage())
            return await _within(timeout, self._head())
        # A server that refuses an upload responds before the body is complete, so read while writing.
        head, upload = asyncio.ensure_future(self._head()), asyncio.ensure_future(self._upload(body, timeout))
        try:
            await asyncio.wait([head, upload], return_when=asyncio.FIRST_COMPLETED)
            if not head.done():
                with suppress(ConnectionError):
                    upload.result()
                await asyncio.wait([head], timeout=timeout)
            if not head.done():
                raise TimeoutError("timed out")
            return head.result()
        finally:
            _discard(head)
            _discard(upload)

    async def _upload(self, body: Body, timeout: float) -> None:
        async for piece in pieces(body):
            self._write(h11.Data(piece))
            await _within(timeout, self._writer.drain())
        self._write(h11.EndOfMessage())

    def _write(self, event: h11.Request | h11.Data | h11.EndOfMessage) -> None:
        if data := self._http.send(event):
            self._writer.write(data)

    async def _head(self) -> Head:
        while not isinstance(event := await self._next(), h11.Response):
            pass
        return Head(event.status_code, {name.decode(): value.decode("latin-1") for name, value in event.headers})

    async def _next(self, timeout: float | None = None) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                read = self._reader.read(CHUNK_BYTES)
                data = await (read if timeout is None else _within(timeout, read))
                if not data and self._http.their_state is h11.SEND_RESPONSE:
                    raise ConnectionError("the connection was closed without a response")
                self._http.receive_data(data)
        except h11.RemoteProtocolError as error:
            raise ConnectionError(str(error)) from error
        return event

    async def read(self, timeout: float) -> bytes:
        event = await self._next(timeout)
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    def is_reusable(self) -> bool:
        return (
            self._loop is asyncio.get_running_loop()
            and self._http.our_state is h11.DONE
            and self._http.their_state is h11.DONE
            and not (self._writer.is_closing() or self._reader.at_eof() or is_readable(self._socket.fileno()))
        )

    def interrupt(self) -> None:
        self.close()

    def close(self) -> None:
        if not self._loop.is_closed():
            self._writer.transport.abort()
            return
        # Without its event loop, the transport releases the socket only when it is collected.
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)


class _Flag:
    """Unlike `asyncio.Event`, is not bound to one event loop."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: set[asyncio.Future[None]] = set()

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)

    def is_set(self) -> bool:
        return self._is_set

    async def wait(self, timeout: float) -> bool:
        if not self._is_set:
            waiter = asyncio.get_running_loop().create_future()
            self._waiters.add(waiter)
            try:
                await asyncio.wait([waiter], timeout=max(timeout, 0))
            finally:
                self._waiters.discard(waiter)
        return self._is_set


class _Shielded(AsyncGenerator[T, None]):
    """Keeps its next item if `wait_for(anext(items), …)` times out. A plain generator would end silently."""

    def __init__(self, items: AsyncGenerator[T, None]) -> None:
        self._items = items
        self._pending: asyncio.Task[T] | None = None

    async def asend(self, value: None, /) -> T:
        pending = self._pending = self._pending or asyncio.ensure_future(anext(self._items))
        await asyncio.wait([pending])
        if self._pending is not pending:
            if pending.cancelled():
                raise StopAsyncIteration
            raise RuntimeError("two tasks are reading the same watch: give each its own")
        self._pending = None
        return pending.result()

    async def _stop(self) -> None:
        if pending := self._pending:
            self._pending = None
            _discard(pending)
            await asyncio.wait([pending])

    async def athrow(self, *error: Any) -> T:
        await self._stop()
        return await self._items.athrow(*error)

    async def aclose(self) -> None:
        await self._stop()
        await self._items.aclose()

    def __del__(self) -> None:
        # The collector may run on any thread, and after the loop was closed.
        if self._pending:
            with suppress(RuntimeError):
                self._pending.get_loop().call_soon_threadsafe(_discard, self._pending)


class AsyncioRuntime:
    """Implements `Runtime` on the running event loop."""

    async def connect(self, node: Node, tls: ssl.SSLContext | None, timeout: float) -> _Connection:
        opening = asyncio.open_connection(node.host, node.port, ssl=tls, limit=CHUNK_BYTES)
        return _Connection(*await _within(timeout, opening, lambda streams: streams[1].transport.abort()))

    def flag(self) -> _Flag:
        return _Flag()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work, name="quorate")
        _background.add(task)
        task.add_done_callback(_background.discard)

    def shield(self, items: AsyncGenerator[T, None]) -> AsyncGenerator[T, None]:
        return _Shielded(items)

    async def file_io(self, operation: Callable[[], T]) -> T:
        return await asyncio.to_thread(operation)
