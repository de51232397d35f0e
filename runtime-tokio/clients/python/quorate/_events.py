"""Events: publishing and subscribing."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from ._runtime import Node
from ._streams import Stream
from ._transport import Request, Transport
from ._wire import segment, several, to_bytes, unpack


@dataclass(frozen=True)
class Event:
    """A published message, or a marker of a subscription."""

    event: Literal["live", "message", "missed"]
    """`live`: everything published from now on is delivered. `missed`: some messages are lost, so reload your state."""
    subject: str = ""
    value: bytes = b""
    node: str | None = None
    """The node on which the message was published."""
    app: str | None = None
    zone: str | None = None


class Events:
    """Messages to the current subscribers on every node of the mesh. They are not stored."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def publish(self, subject: str, value: str | bytes = b"", *, app: str | None = None) -> None:
        """Publishes a message, at most once."""
        path, query = f"/v1/events/{segment(subject)}", [] if app is None else [("app", app)]
        request = Request("POST", path, f"publish to {subject!r}", query, body=to_bytes(value), expects="subject")
        await self._transport.call(request)

    def subscribe(self, *subjects: str, apps: Iterable[str] = ()) -> AsyncGenerator[Event, None]:
        """Yields `live` and then the messages that match a pattern such as `orders.*`, until the client is closed.

        The subscription starts when the first item is requested. After a lost connection, the same node replays what
        was missed. If another node has to take over, `missed` is yielded.
        """
        query = [*(("subject", subject) for subject in subjects), *(("app", app) for app in several(apps, "apps"))]
        return _Subscription(self._transport, Request("GET", "/v1/events", f"subscribe to {subjects}", query)).follow()


class _Subscription(Stream[Event]):
    prefers_same_node = True

    def __init__(self, transport: Transport, request: Request) -> None:
        super().__init__(transport)
        self._request, self._is_live = request, False

    def begin(self) -> Request:
        return self._request

    async def translate(self, document: Any, node: Node) -> Sequence[Event]:
        if document["event"] == "said":
            origin = document["node"], document.get("app"), document.get("zone")
            return [Event("message", document["subject"], unpack(document["value"]), *origin)]
        if document["event"] == "live" and not self._is_live:
            self._is_live = True
            return [Event("live")]
        return [Event("missed")] if document["event"] == "missed" else []
