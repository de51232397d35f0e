"""Service discovery."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal

from ._errors import QuorateError, is_absent
from ._locks import ATTEMPTS_PER_TTL, DEFAULT_TTL_S, GRACE_S, RENEWALS_PER_TTL
from ._registry import quorum_probe
from ._runtime import Flag, Node, now
from ._streams import Stream
from ._transport import Backoff, Request, Transport, log
from ._wire import json_body, milliseconds, segment, several

if TYPE_CHECKING:
    from typing_extensions import Self

MAX_WATCHED_INSTANCES = 1 << 20
"""Maximum number of instances that a watch remembers, which is the registry's limit on keys."""


@dataclass(frozen=True)
class Service:
    """A summary of a service."""

    name: str
    instances: int
    healthy: int
    tags: Sequence[str]


@dataclass(frozen=True)
class Instance:
    """An instance of a service."""

    service: str
    id: str
    address: str
    port: int
    tags: Sequence[str]
    meta: Mapping[str, str]
    state: Literal["passing", "warning", "critical"]
    """A `critical` instance should get no traffic."""
    node: str
    app: str | None = None
    why: str = ""
    """The result of the last health check, if it failed."""


@dataclass(frozen=True)
class ServiceChange:
    """An event of a service watch."""

    event: Literal["now", "live", "changed", "deleted"]
    """`now`: an instance that existed when the watch began. `live`: the initial instances are complete."""
    instance: Instance | None = None
    """For `deleted`, the instance as it was last seen."""


class Registration:
    """A registered instance. As a context manager, it is deregistered on exit."""

    def __init__(self, services: Services, key: tuple[str, str], request: Request) -> None:
        self._services, self._transport, self._key, self._request = services, services._transport, key, request
        self._stopped, self._process = self._transport.runtime.flag(), os.getpid()
        self._renewals_ended: Flag | None = None
        self._error: QuorateError | None = None

    @property
    def error(self) -> QuorateError | None:
        """The error of the last renewal, if it failed. Renewals continue, and restore an expired instance."""
        return self._error

    async def deregister(self) -> bool:
        """Removes the instance. Returns false if no node confirmed that; one with a TTL then expires."""
        # The id may belong to a newer registration by now.
        if self._stopped.is_set() or os.getpid() != self._process:
            return False
        await self._stop()
        request = replace(_removal(*self._key), node=self._request.node, cleanup=True, deadline=now() + GRACE_S)
        try:
            await self._transport.call(request)
        except QuorateError as error:
            if not is_absent(error):
                log.warning("%s", error)
                return False
        return True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.deregister()

    def _start(self, ttl: float, registered_at: float) -> None:
        self._transport.cleanups.add(self.deregister)
        self._renewals_ended = self._transport.spawn(lambda: self._renew(ttl, registered_at))

    async def _stop(self) -> None:
        self._stopped.set()
        self._transport.cleanups.discard(self.deregister)
        self._services._registered.pop(self._key, None)
        # A renewal that is under way would register the instance again.
        if self._renewals_ended and os.getpid() == self._process:
            await self._renewals_ended.wait(GRACE_S)

    async def _renew(self, ttl: float, registered_at: float) -> None:
        interval, timeout = ttl / RENEWALS_PER_TTL, min(self._transport.timeout, ttl / ATTEMPTS_PER_TTL)
        backoff, due = Backoff(min(interval, self._transport.max_pause)), registered_at + interval
        while not await self._stopped.wait(due - now()) and not self._transport.closed.is_set():
            try:
                answer = await self._transport.call(replace(self._request, timeout=timeout))
                self._error, due = None, answer.sent_at + interval
                backoff.reset()
            except QuorateError as error:
                self._error, due = error, now() + backoff.after(error)


class Services:
    """The cluster's service catalogue. Reads come from the contacted node's copy."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._registered: dict[tuple[str, str], Registration] = {}

    async def list(self) -> Sequence[Service]:
        """Returns all services."""
        request = Request("GET", "/v1/services", "list the services", expects="services", cluster=True)
        found = (await self._transport.call(request)).document["services"]
        return [Service(one["service"], one["instances"], one["well"], one["tags"]) for one in found]

    async def find(
        self,
        service: str | None = None,
        *,
        tags: Iterable[str] = (),
        meta: Mapping[str, str] | None = None,
        include_unhealthy: bool = False,
    ) -> Sequence[Instance]:
        """Returns the healthy instances that have all these tags and metadata; without `service`, of any service."""
        query = [*_filter(tags, meta), ("all", "true" if include_unhealthy else "false")]
        path = "/v1/services/instances" if service is None else f"/v1/services/{segment(service)}/instances"
        action = "search the services" if service is None else f"find service {service!r}"
        answer = await self._transport.call(Request("GET", path, action, query, expects="instances", cluster=True))
        return [*map(_instance, answer.document["instances"])]

    async def register(
        self,
        service: str,
        id: str,
        *,
        port: int,
        address: str | None = None,
        tags: Iterable[str] = (),
        meta: Mapping[str, str] | None = None,
        ttl: float | None = None,
        check: str | None = None,
    ) -> Registration:
        """Registers an instance, and renews it in the background until it is deregistered or the client is closed.

        It expires `ttl` seconds (10 by default) after the last renewal. With `check`, such as `tcp:8080`, the node
        probes the instance instead, and it outlives the client. A check and a missing `address` refer to the node's own
        machine, so such a registration uses only the client's first node.
        """
        if ttl is None and check is None:
            ttl = DEFAULT_TTL_S
        span = None if ttl is None else f"{milliseconds(ttl, 'ttl')}ms"
        body = json_body(
            port=port, address=address, tags=several(tags, "tags"), meta=dict(meta or {}), ttl=span, check=check
        )
        node = self._transport.first_node if address is None or check is not None else None
        action = f"register instance {id!r} of service {service!r}"
        request = replace(_removal(service, id), method="PUT", action=action, body=body, node=node)
        answer = await self._transport.call(request)
        if previous := self._registered.get((service, id)):
            # Its last renewal may have overwritten the new definition.
            await previous._stop()
            answer = await self._transport.call(request)
        registration = self._registered[service, id] = Registration(self, (service, id), request)
        if ttl is not None:
            registration._start(ttl, answer.sent_at)
        return registration

    async def deregister(self, service: str, id: str) -> bool:
        """Removes an instance, and returns whether it existed."""
        if own := self._registered.get((service, id)):
            await own._stop()
        try:
            await self._transport.call(_removal(service, id))
        except QuorateError as error:
            if is_absent(error):
                return False
            raise
        return True

    def watch(
        self, service: str | None = None, *, tags: Iterable[str] = (), meta: Mapping[str, str] | None = None
    ) -> AsyncGenerator[ServiceChange, None]:
        """Yields the matching instances, healthy or not, and then their changes, until the client is closed.

        If the connection is lost, continues on the next node with the differences from what it has yielded.
        """
        query = [*_filter(tags, meta), *([] if service is None else [("service", service)])]
        return _Watch(self._transport, Request("GET", "/v1/services/watch", "watch the services", query)).follow()


class _Watch(Stream[ServiceChange]):
    def __init__(self, transport: Transport, request: Request) -> None:
        super().__init__(transport)
        self._request, self._is_live, self.probe = request, False, quorum_probe("")
        self._known: dict[tuple[str, str], Instance] = {}
        self._unconfirmed: set[tuple[str, str]] = set()

    def begin(self) -> Request:
        # Every connection starts with a full listing.
        self._unconfirmed = set(self._known)
        return self._request

    async def translate(self, document: Any, node: Node) -> Sequence[ServiceChange]:
        if document["event"] == "live":
            gone = [ServiceChange("deleted", self._known.pop(key)) for key in sorted(self._unconfirmed)]
            was_live, self._is_live, self._unconfirmed = self._is_live, True, set()
            return gone if was_live else [*gone, ServiceChange("live")]
        key = (document["service"], document["id"])
        self._unconfirmed.discard(key)
        previous = self._known.pop(key, None)
        if document["event"] == "deleted":
            return [ServiceChange("deleted", previous)] if previous else []
        if len(self._known) >= MAX_WATCHED_INSTANCES:
            raise QuorateError("refused", f"a watch follows at most {MAX_WATCHED_INSTANCES} instances: add a filter")
        instance = self._known[key] = _instance(document)
        return [] if instance == previous else [ServiceChange("changed" if self._is_live else "now", instance)]


def _removal(service: str, id: str) -> Request:
    path = f"/v1/services/{segment(service)}/instances/{segment(id)}"
    return Request("DELETE", path, f"deregister instance {id!r} of service {service!r}", expects="done", cluster=True)


def _filter(tags: Iterable[str], meta: Mapping[str, str] | None) -> list[tuple[str, str]]:
    query = [("tag", tag) for tag in several(tags, "tags")]
    for name, value in (meta or {}).items():
        if "=" in name:
            raise QuorateError("usage", f"cannot filter by the metadata {name!r}: its name must not contain `=`")
        query.append(("meta", f"{name}={value}"))
    return query


def _instance(document: dict[str, Any]) -> Instance:
    fields = (document[name] for name in ("service", "id", "address", "port", "tags", "meta", "state", "node"))
    return replace(Instance(*fields), app=document.get("app"), why=document.get("why", ""))
