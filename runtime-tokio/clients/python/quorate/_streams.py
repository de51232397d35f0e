"""Follows a stream of server-sent events across connections and nodes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Generic, TypeVar

from ._errors import ConnectionLostError, QuorateError, is_refusal, is_transient
from ._runtime import Node
from ._transport import Backoff, Request, Transport
from ._wire import EventParser, ServerEvent

SILENCE_TIMEOUT_S = 30.0
"""Time without data after which a stream reconnects. A node sends a heartbeat every 15 seconds."""

T = TypeVar("T")


class Stream(ABC, Generic[T]):
    """One kind of watch or subscription, with its position."""

    last_id = ""
    prefers_same_node = False
    """Whether only the node that sent `last_id` can resume without a gap."""
    probe: Request | None = None
    """A read that needs a quorum. A node that is cut off still sends heartbeats, but fails this."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    @abstractmethod
    def begin(self) -> Request:
        """Returns the request for the next connection."""

    @abstractmethod
    async def translate(self, document: Any, node: Node) -> Sequence[T]:
        """Returns the items that an event stands for."""

    def follow(self) -> AsyncGenerator[T, None]:
        """Yields the stream's items until the client is closed."""
        return self._transport.runtime.shield(self._follow())

    async def _follow(self) -> AsyncGenerator[T, None]:
        transport = self._transport
        nodes, backoff, refusals = list(transport.nodes), Backoff(transport.max_pause), 0
        while True:
            has_worked = False
            try:
                async with aclosing(self._events(nodes[0])) as events:
                    async for event in events:
                        if event.document is not None:
                            for item in await self.translate(event.document, nodes[0]):
                                if transport.closed.is_set():
                                    return
                                yield item
                        elif self.probe and len(nodes) > 1:
                            await self._check_quorum(replace(self.probe, node=nodes[0]))
                        self.last_id, has_worked, refusals = event.id or self.last_id, True, 0
                        backoff.reset()
            except QuorateError as error:
                if transport.closed.is_set():
                    return
                refusals = refusals + 1 if is_refusal(error) else 0
                if not (is_transient(error) or 0 < refusals < len(nodes)):
                    raise
                if not (self.prefers_same_node and has_worked):
                    nodes.append(nodes.pop(0))
                await transport.closed.wait(backoff.after(error))

    async def _check_quorum(self, probe: Request) -> None:
        try:
            await self._transport.call(probe)
        except QuorateError as error:
            # A rate limit, for example, says nothing about the stream.
            if error.code == "unreachable":
                raise

    async def _events(self, node: Node) -> AsyncGenerator[ServerEvent, None]:
        """Yields the events of one connection, and raises `QuorateError` when it ends."""
        request, parser = self.begin(), EventParser()
        if self.last_id:
            request = replace(request, headers={"Last-Event-ID": self.last_id})
        with await self._transport.open(request, node) as response:
            if not response.headers.get("content-type", "").startswith("text/event-stream"):
                raise response.foreign()
            while chunk := await response.read(SILENCE_TIMEOUT_S):
                try:
                    for event in parser.feed(chunk):
                        yield event
                except ValueError:
                    raise response.foreign() from None
        raise ConnectionLostError("unreachable", f"cannot {request.action}: {node} ended the stream")
