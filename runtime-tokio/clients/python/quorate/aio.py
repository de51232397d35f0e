"""The asyncio client. It has the same methods as `quorate.Client`, and uses the same data and error types.

async with quorate.aio.Client("http://127.0.0.1:4480") as client:
    async with await client.lock("backup") as lock:
        await client.registry.put("backup/state", "done", fence=lock)
"""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from ._asyncio import AsyncioRuntime
from ._client import BaseClient
from ._events import Events
from ._locks import Lease, Lock
from ._registry import Registry
from ._services import Registration, Services
from ._store import Store
from ._transport import DEFAULT_TIMEOUT_S

if TYPE_CHECKING:
    from typing_extensions import Self

__all__ = ["Client", "Events", "Lease", "Lock", "Registration", "Registry", "Services", "Store"]


class Client(BaseClient):
    """An asyncio client. The arguments are those of `quorate.Client`. A cancelled write has an unknown outcome."""

    def __init__(
        self,
        *nodes: str,
        token: str | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__(AsyncioRuntime(), nodes, token, timeout, tls)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
