"""A client for Quorate: stores, the registry, locks and leader election, services and events.

    with quorate.Client("http://10.0.0.1:4480", "http://10.0.0.2:4480", token=token) as client:
        client.store().put("colour", "green")
        with client.lock("backup") as lock:
            client.registry.put("backup/state", "done", fence=lock)

The client fails over between nodes, but never repeats a write whose outcome is unknown. This module needs only the
standard library. `quorate.aio` is the asyncio form.
"""

from ._errors import ConnectionLostError, LostError, QuorateError
from ._events import Event
from ._locks import Holder
from ._registry import Compare, Consistency, Delete, Entry, Fence, Get, Operation, Put, RegistryChange, TxnResult
from ._services import Instance, Service, ServiceChange
from ._store import Change, Item, LongValue, Owner, Value, partition
from ._sync import Client, Events, Lease, Lock, Registration, Registry, Services, Store

TIMEOUT_S = 30.0
"""The timeout of a `Store` that is created without a `Client`, in seconds."""
MAX_PAUSE_S = 5.0
"""The maximum delay between such a store's attempts to reconnect a watch, in seconds."""

__all__ = [
    "MAX_PAUSE_S",
    "TIMEOUT_S",
    "Change",
    "Client",
    "Compare",
    "ConnectionLostError",
    "Consistency",
    "Delete",
    "Entry",
    "Event",
    "Events",
    "Fence",
    "Get",
    "Holder",
    "Instance",
    "Item",
    "Lease",
    "Lock",
    "LongValue",
    "LostError",
    "Operation",
    "Owner",
    "Put",
    "QuorateError",
    "Registration",
    "Registry",
    "RegistryChange",
    "Service",
    "ServiceChange",
    "Services",
    "Store",
    "TxnResult",
    "Value",
    "partition",
]
