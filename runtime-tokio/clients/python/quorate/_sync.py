"""The blocking client. Each method runs the coroutine of the same name, and has its signature and documentation."""

from __future__ import annotations

import functools
import ssl
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

from . import _events, _locks, _registry, _services, _store
from ._blocking import BlockingRuntime, iterate, run
from ._client import BaseClient
from ._errors import QuorateError
from ._transport import DEFAULT_TIMEOUT_S, Transport

if TYPE_CHECKING:
    from typing_extensions import Self

P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


class _Facade(Generic[T]):
    def __init__(self, inner: T) -> None:
        self._inner = inner


def _blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    return _wrapping(method, lambda result: result)


def _wrapping(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]], wrap: Callable[[T], U]
) -> Callable[Concatenate[Any, P], U]:
    @functools.wraps(method)
    def call(self: _Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> U:
        return wrap(run(method(self._inner, *args, **kwargs)))

    return call


def _iterating(
    method: Callable[Concatenate[Any, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[Any, P], Generator[T, None, None]]:
    @functools.wraps(method)
    def call(self: _Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return iterate(method(self._inner, *args, **kwargs))

    return call


class Store(_Facade[_store.Store]):
    """A store of a mesh, from `Client.store`, or on its own with the given nodes."""

    def __init__(self, *nodes: str, token: str | None = None, name: str = "main") -> None:
        # Programs may assign to these two settings.
        package = sys.modules[__name__.rpartition(".")[0]]
        transport = Transport(BlockingRuntime(), nodes, token, package.TIMEOUT_S, None, package.MAX_PAUSE_S)
        super().__init__(_store.Store(transport, name, _store.MAX_BLOB_BYTES))

    get = _blocking(_store.Store.get)
    put = _blocking(_store.Store.put)
    upload = _blocking(_store.Store.upload)
    download = _blocking(_store.Store.download)
    delete = _blocking(_store.Store.delete)
    add = _blocking(_store.Store.add)
    update_set = _blocking(_store.Store.update_set)
    list = _iterating(_store.Store.list)
    watch = _iterating(_store.Store.watch)
    owner = _blocking(_store.Store.owner)


class Registry(_Facade[_registry.Registry]):
    """The cluster's linearizable key-value store."""

    get = _blocking(_registry.Registry.get)
    put = _blocking(_registry.Registry.put)
    delete = _blocking(_registry.Registry.delete)
    list = _iterating(_registry.Registry.list)
    txn = _blocking(_registry.Registry.txn)
    watch = _iterating(_registry.Registry.watch)


class Lease(_Facade[_locks.Lease]):
    """A lease that a background thread renews. As a context manager, it behaves like a `Lock`."""

    wait_lost = _blocking(_locks.Lease.wait_lost)
    revoke = _blocking(_locks.Lease.revoke)

    @property
    def id(self) -> int:
        """The id to pass as `lease` to a write."""
        return self._inner.id

    @property
    def alive(self) -> bool:
        """Whether the lease can be relied on, by this machine's monotonic clock. Once false, it stays false."""
        return self._inner.alive

    def check(self) -> None:
        """Raises `LostError` unless the lease is alive."""
        self._inner.check()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        run(self._inner.__aexit__(kind))


class Lock(_Facade[_locks.Lock]):
    """A lock or leadership that was acquired. As a context manager it is released on exit, and raises `LostError` if it
    was lost before."""

    wait_lost = _blocking(_locks.Lock.wait_lost)
    release = _blocking(_locks.Lock.release)

    @property
    def name(self) -> str:
        """The name of the lock or election."""
        return self._inner.name

    @property
    def token(self) -> int:
        """The fencing token, greater than that of any previous holder."""
        return self._inner.token

    @property
    def lease(self) -> int:
        """The id of the lock's lease. Keys written with it are deleted when the lock is released."""
        return self._inner.lease

    @property
    def held(self) -> bool:
        """Whether the lock can be relied on, by this machine's monotonic clock. Once false, it stays false."""
        return self._inner.held

    def check(self) -> None:
        """Raises `LostError` unless the lock is held."""
        self._inner.check()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        run(self._inner.__aexit__(kind))


class Registration(_Facade[_services.Registration]):
    """A registered instance. As a context manager, it is deregistered on exit."""

    deregister = _blocking(_services.Registration.deregister)

    @property
    def error(self) -> QuorateError | None:
        """The error of the last renewal, or None if it succeeded."""
        return self._inner.error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.deregister()


class Services(_Facade[_services.Services]):
    """The cluster's service catalogue."""

    list = _blocking(_services.Services.list)
    find = _blocking(_services.Services.find)
    register = _wrapping(_services.Services.register, Registration)
    deregister = _blocking(_services.Services.deregister)
    watch = _iterating(_services.Services.watch)


class Events(_Facade[_events.Events]):
    """Messages to the current subscribers on every node of the mesh."""

    publish = _blocking(_events.Events.publish)
    subscribe = _iterating(_events.Events.subscribe)


class Client(_Facade[BaseClient]):
    """A blocking client, which threads may share.

    `nodes` are URLs, which may have a path. Without any, the client uses `QUORATE_URL` and `QUORATE_ACCESS_TOKEN`, or
    else `http://127.0.0.1:4480`. `timeout` is the number of seconds for which a node may be silent. `tls` replaces the
    system's certificate authorities.
    """

    def __init__(
        self,
        *nodes: str,
        token: str | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__(BaseClient(BlockingRuntime(), nodes, token, timeout, tls))
        self.registry = Registry(self._inner.registry)
        self.services = Services(self._inner.services)
        self.events = Events(self._inner.events)

    lease = _wrapping(BaseClient.lease, Lease)
    lock = _wrapping(BaseClient.lock, Lock)
    campaign = _wrapping(BaseClient.campaign, Lock)
    holder = _blocking(BaseClient.holder)
    observe = _iterating(BaseClient.observe)
    close = _blocking(BaseClient.close)

    def store(self, name: str = "main", *, max_value_bytes: int = _store.DEFAULT_MAX_VALUE_BYTES) -> Store:
        """Returns a store. Its `get`, `list` and `watch` refuse to load a blob larger than `max_value_bytes`."""
        store = Store.__new__(Store)
        store._inner = self._inner.store(name, max_value_bytes=max_value_bytes)
        return store

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
