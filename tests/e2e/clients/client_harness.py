"""A local cluster, a faulty proxy, and an adapter that runs the same tests on the asyncio client."""

import asyncio
import inspect
import os
import select
import socket
import ssl
import threading
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, TypeVar

import pytest
from quorate import QuorateError
from quorate_harness import CommandError, DevCluster, until

BINARY = os.environ.get("QUORATE_BINARY", "quorate")

T = TypeVar("T")


def eventually(condition: Callable[[], T | None]) -> T:
    """Returns the first true result of `condition`. Errors of a cluster that is not ready count as false."""
    return until("the condition holds", condition, tolerate=(QuorateError, CommandError))


@contextmanager
def fails(code: str, outcome: str | None = None, match: str | None = None) -> Iterator[None]:
    with pytest.raises(QuorateError, match=match) as caught:
        yield
    assert (caught.value.code, caught.value.outcome) == (code, outcome), caught.value


class Cluster(DevCluster):
    token = ""
    """An access token for all nodes."""


class Proxy:
    """A TCP proxy in front of a node. Its attributes select the faults."""

    def __init__(self, url: str, tls: ssl.SSLContext | None = None) -> None:
        self._upstream, self._tls = ("127.0.0.1", int(url.rpartition(":")[2])), tls
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: set[socket.socket] = set()
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._listener.getsockname()[1]}"
        self.connections = 0
        self.drops_answer_to: bytes | None = None
        """A request that contains this reaches the node, and then its connection is closed."""
        self.cuts_after: int | None = None
        """A connection is closed after this many bytes of responses."""
        self.delay_s = 0.0
        """Responses are held back for this long."""
        self.is_silent = False
        """Requests and responses are discarded."""
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        """Closes the open connections."""
        for one in self._sockets.copy():
            with suppress(OSError):
                socket.socket.shutdown(one, socket.SHUT_RDWR)

    def close(self) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.connections += 1
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with suppress(OSError), ExitStack() as stack:
            stack.enter_context(client).setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            if self._tls:
                client = stack.enter_context(self._tls.wrap_socket(client, server_side=True))
            node = stack.enter_context(socket.create_connection(self._upstream))
            self._sockets.add(client)
            stack.callback(self._sockets.discard, client)
            self._relay(client, node)

    def _relay(self, client: socket.socket, node: socket.socket) -> None:
        drops, relayed = False, 0
        while True:
            source = select.select([client, node], [], [])[0][0]
            if not (data := source.recv(1 << 16)):
                return
            if self.is_silent:
                continue
            if source is client:
                drops |= self.drops_answer_to is not None and self.drops_answer_to in data
                node.sendall(data)
                continue
            if drops:
                return
            time.sleep(self.delay_s)
            limit = self.cuts_after
            client.sendall(data if limit is None else data[: max(limit - relayed, 0)])
            relayed += len(data)
            if limit is not None and relayed >= limit:
                return


class Blocking:
    """Presents an object of `quorate.aio` with the blocking API, by running its coroutines on `loop`."""

    def __init__(self, inner: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._inner, self._loop = inner, loop

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._inner, name)
        if not callable(member):
            return self._adapt(member)

        async def call(*args: Any, **kwargs: Any) -> Any:
            result = member(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        def run(*args: Any, **kwargs: Any) -> Any:
            return self._adapt(asyncio.run_coroutine_threadsafe(call(*args, **kwargs), self._loop).result())

        return run

    def _adapt(self, value: Any) -> Any:
        if isinstance(value, AsyncGenerator):
            return self._iterate(Blocking(value, self._loop))
        has_methods = type(value).__module__.startswith("quorate.") and hasattr(value, "__dict__")
        is_data = hasattr(value, "__dataclass_fields__") or isinstance(value, Exception)
        return Blocking(value, self._loop) if has_methods and not is_data else value

    @staticmethod
    def _iterate(items: "Blocking") -> Iterator[Any]:
        try:
            with suppress(StopAsyncIteration):
                while True:
                    yield items.asend(None)
        finally:
            # The garbage collector may run this on the loop's own thread, so it must not wait.
            if not items._loop.is_closed():
                asyncio.run_coroutine_threadsafe(items._inner.aclose(), items._loop)

    def __enter__(self) -> Any:
        return self.__getattr__("__aenter__")()

    def __exit__(self, *error: object) -> None:
        self.__getattr__("__aexit__")(*error)
