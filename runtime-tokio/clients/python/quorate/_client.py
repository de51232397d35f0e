"""The entry point to stores, the registry, locks, services and events."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncGenerator, Callable, Sequence

from . import _locks
from ._errors import LostError
from ._events import Events
from ._locks import DEFAULT_TTL_S, Holder, Lease, Lock
from ._registry import Registry
from ._runtime import Runtime
from ._services import Services
from ._store import DEFAULT_MAX_VALUE_BYTES, Store
from ._transport import Transport


class BaseClient:
    """The operations of a client, on either runtime."""

    def __init__(
        self, runtime: Runtime, nodes: Sequence[str], token: str | None, timeout: float, tls: ssl.SSLContext | None
    ) -> None:
        # The environment's token is meant only for the environment's node.
        if not nodes and (url := os.environ.get("QUORATE_URL")):
            nodes, token = [url], token or os.environ.get("QUORATE_ACCESS_TOKEN")
        self._transport = Transport(runtime, nodes, token, timeout, tls)
        self.registry = Registry(self._transport)
        self.services = Services(self._transport)
        self.events = Events(self._transport)

    def store(self, name: str = "main", *, max_value_bytes: int = DEFAULT_MAX_VALUE_BYTES) -> Store:
        """Returns a store. Its `get`, `list` and `watch` refuse to load a blob larger than `max_value_bytes`."""
        return Store(self._transport, name, max_value_bytes)

    async def lease(self, ttl: float = DEFAULT_TTL_S, *, on_lost: Callable[[LostError], object] | None = None) -> Lease:
        """Grants a lease of `ttl` seconds, and renews it in the background. `on_lost` is as for `lock`."""
        _locks.check_callback(on_lost)
        lease = await _locks.grant(self._transport, ttl)
        lease._notify(on_lost)
        return lease

    async def lock(
        self,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_S,
        wait: float | None = None,
        value: str | bytes = b"",
        priority: int = 0,
        on_lost: Callable[[LostError], object] | None = None,
    ) -> Lock:
        """Acquires a lock, and renews it in the background. Locks are not reentrant.

        Waits indefinitely, or raises `timed_out` if there is another holder after `wait` seconds. `value` is shown to
        those who ask for the holder. A higher `priority` (up to 255) moves up the queue, but never preempts a holder.
        `on_lost` is called once, from the background, as soon as the lock cannot be relied on.
        """
        _locks.check_callback(on_lost)
        lock = await _locks.acquire(self._transport, name, ttl, wait, value, priority)
        lock._lease._notify(on_lost)
        return lock

    async def campaign(
        self,
        name: str,
        value: str | bytes,
        *,
        ttl: float = DEFAULT_TTL_S,
        wait: float | None = None,
        priority: int = 0,
        on_lost: Callable[[LostError], object] | None = None,
    ) -> Lock:
        """Waits to become the leader of an election, which is a `lock` whose `value` identifies the leader."""
        return await self.lock(name, ttl=ttl, wait=wait, value=value, priority=priority, on_lost=on_lost)

    async def holder(self, name: str) -> Holder | None:
        """Returns the holder of a lock or the leader of an election, or None if there is none."""
        return await _locks.get_holder(self._transport, name)

    def observe(self, name: str, *, interval: float = 1.0) -> AsyncGenerator[Holder | None, None]:
        """Yields `holder(name)` now and whenever it changes. It polls, so it can skip a holder."""
        return self._transport.runtime.shield(_locks.observe(self._transport, name, interval))

    async def close(self) -> None:
        """Releases the client's locks, leases and renewed registrations, and ends its watches."""
        await self._transport.close()
