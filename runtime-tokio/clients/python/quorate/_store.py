"""Replicated key-value stores."""

from __future__ import annotations

import re
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Any, Literal, Protocol

from ._errors import ConnectionLostError, QuorateError, is_absent, is_transient
from ._runtime import CHUNK_BYTES, Body, Node
from ._streams import Stream
from ._transport import Request, Transport
from ._wire import hex_query, if_match, json_body, pack, segment, several, shown, to_bytes, unpack

DEFAULT_MAX_VALUE_BYTES = 256 << 20
"""Default size of the largest value that `get`, `list` and `watch` load into memory."""
MAX_BLOB_BYTES = 256 << 30
"""The largest value that a node accepts."""
BLOB_TIMEOUT_S = 60.0
"""Minimum timeout for each piece of a blob, which the node may have to flush to disk or fetch from a peer."""

_REFERENCE = re.compile(rb"quorate-content-1:[0-9a-f]{64}:([1-9][0-9]*)(:[0-9a-f]{64})?")
"""Matches the reference that replaces a blob (large value) in JSON responses."""


@dataclass(frozen=True)
class LongValue:
    """A placeholder for a blob that was not downloaded because of `download=False`."""

    size: int
    """The blob's size in bytes."""


Value = bytes | int | list[bytes] | LongValue
"""A register's bytes, a counter's number, or a set's members."""


@dataclass(frozen=True)
class Item:
    """A key and its current value."""

    key: bytes
    value: Value
    conflict: bool
    """Whether the key has concurrent writes. Writing it again resolves them."""
    tag: str | None = None
    """The ETag of this version, for conditional `put` and `delete`. Only `get` sets it."""


@dataclass(frozen=True)
class Change:
    """An event of a store's watch."""

    event: Literal["now", "live", "changed", "deleted", "reset"]
    """`now`: a value that existed when the watch began. `live`: the initial values are complete. `reset`: discard any
    cached state; all current values follow."""
    key: bytes | None = None
    item: Item | None = None


@dataclass(frozen=True)
class Owner:
    """The owner of a key's partition in a ring."""

    partition: int
    node: str
    address: str | None
    """The address of the owning instance."""
    token: int
    """The fencing token, greater than that of any previous owner."""


class Source(Protocol):
    """A file that is open for reading in binary mode."""

    def read(self, size: int, /) -> bytes: ...


class Sink(Protocol):
    """A file that is open for writing in binary mode."""

    def write(self, data: bytes, /) -> object: ...


def partition(key: str | bytes, partitions: int = 256) -> int:
    """Returns the ring partition that `key` belongs to."""
    return zlib.crc32(to_bytes(key)) % partitions


class Store:
    """A store of a mesh. Keys and values are bytes; strings are encoded as UTF-8."""

    def __init__(self, transport: Transport, name: str, max_value_bytes: int) -> None:
        self._transport, self._max_value_bytes = transport, max_value_bytes
        self._path = f"/v1/stores/{segment(name)}"

    async def get(self, key: str | bytes, *, download: bool = True) -> Item | None:
        """Returns the item at `key`, or None if there is none. With `download=False`, a blob is a `LongValue`."""
        return await self._get(key, None, download)

    async def put(
        self, key: str | bytes, value: str | bytes, *, tag: str | None = None, new: bool = False
    ) -> str | None:
        """Sets `key` to `value` and returns the new ETag.

        With `tag`, writes only if the key has that ETag. With `new`, writes only if the key does not exist. Conditions
        are checked against the contacted node's replica only.
        """
        return await self._put(key, to_bytes(value), tag, new)

    async def upload(
        self, key: str | bytes, source: Source, *, tag: str | None = None, new: bool = False
    ) -> str | None:
        """Like `put`, but streams the value from a file. If reading it fails, the key is unchanged."""

        async def content() -> AsyncIterator[bytes]:
            try:
                while (piece := await self._transport.runtime.file_io(partial(source.read, CHUNK_BYTES))) != b"":
                    yield memoryview(piece).tobytes()
            except (OSError, TypeError) as error:
                message = f"cannot read the value for key {shown(key)} from a binary file: {error}; nothing was written"
                raise QuorateError("failed", message) from error

        return await self._put(key, content(), tag, new)

    async def download(self, key: str | bytes, sink: Sink) -> int:
        """Streams the value of `key` into a file, and returns its size.

        An interrupted transfer continues where it stopped, on any node. Raises `not_found` if there is no such key, and
        `stale` if the value is replaced meanwhile.
        """
        item, node = await self._describe(key, None)
        if isinstance(item.value, bytes):
            await self._write(sink, item.value)
            return len(item.value)
        if not isinstance(item.value, LongValue):
            raise QuorateError("refused", f"cannot download key {shown(key)}: it is a counter or a set; use `get`")
        async with aclosing(self._content(item, item.value.size, node)) as content:
            async for piece in content:
                await self._write(sink, piece)
        return item.value.size

    async def delete(self, key: str | bytes, *, tag: str | None = None) -> None:
        """Deletes `key`, or raises `not_found`. With `tag`, deletes it only if it has that ETag."""
        await self._transport.call(self._request("DELETE", "key", "delete", key, headers=if_match(tag)))

    async def add(self, key: str | bytes, delta: int = 1) -> int | Any:
        """Adds `delta` to the counter at `key` and returns the new value, or None with a write-only token."""
        request = self._request("POST", "counters", "add to", key, json_body(add=delta))
        answer = await self._transport.call(replace(request, may_withhold=True))
        return None if answer.document is None else int(answer.document)

    async def update_set(
        self, key: str | bytes, *, add: Iterable[str | bytes] = (), remove: Iterable[str | bytes] = ()
    ) -> None:
        """Adds and removes members of the set at `key`, atomically."""
        body = json_body(add=[*map(pack, several(add, "add"))], remove=[*map(pack, several(remove, "remove"))])
        await self._transport.call(self._request("POST", "sets", "update", key, body))

    async def list(self, prefix: str | bytes = b"", *, download: bool = True) -> AsyncGenerator[Item, None]:
        """Yields the items with this prefix, in key order. With `download=False`, a blob is a `LongValue`."""
        after, failures = None, 0
        while True:
            query = hex_query(prefix=prefix, after=after)
            request = Request("GET", f"{self._path}/keys", f"list prefix {shown(prefix)}", query, expects="items")
            page = await self._transport.call(request)
            try:
                for listed in map(_item, page.document["items"]):
                    if item := await self._completed(listed, page.node, download):
                        yield item
                    after, failures = listed.key, 0
            except QuorateError as error:
                # The node failed during a download. List the rest again, on the next one.
                failures += 1
                if not is_transient(error) or failures >= len(self._transport.nodes):
                    raise
                continue
            if "next" not in page.document:
                return
            after = unpack(page.document["next"])

    def watch(
        self, *, prefix: str | bytes | None = None, key: str | bytes | None = None, download: bool = True
    ) -> AsyncGenerator[Change, None]:
        """Yields the current values and then every change, until the client is closed.

        If the connection is lost, resumes on the next node with the current value of each key that changed. With
        `download=False`, a blob is a `LongValue`.
        """
        query = hex_query(prefix=prefix, key=key)
        request = Request("GET", f"{self._path}/watch", f"watch {shown(key or prefix or '')}", query)
        return _Watch(self, request, download).follow()

    async def owner(self, app: str, key: str | bytes) -> Owner:
        """Returns the owner of `key` in the ring `app`. Raises `unreachable` if it currently has none."""
        path, action = f"/v1/apps/{segment(app)}/owner", f"find the owner of key {shown(key)}"
        request = Request("GET", path, action, hex_query(key=key), expects="token", cluster=True)
        found = (await self._transport.call(request)).document
        return Owner(found["partition"], found["node"], found.get("address"), found["token"])

    def _request(
        self, method: str, route: str, verb: str, key: str | bytes, body: Body = None, **options: Any
    ) -> Request:
        action = f"{verb} key {shown(key)}"
        return Request(method, f"{self._path}/{route}", action, hex_query(key=key), body=body, **options)

    async def _put(self, key: str | bytes, body: Body, tag: str | None, new: bool) -> str | None:
        headers = if_match(tag) | ({"If-None-Match": "*"} if new else {})
        is_small = isinstance(body, bytes) and len(body) <= CHUNK_BYTES
        timeout = None if is_small else max(self._transport.timeout, BLOB_TIMEOUT_S)
        request = self._request("PUT", "key", "put", key, body, headers=headers, timeout=timeout)
        return (await self._transport.call(request)).tag

    async def _write(self, sink: Sink, data: bytes) -> None:
        while data:
            written = await self._transport.runtime.file_io(partial(sink.write, data))
            # An unbuffered file may accept only a part.
            data = data[written:] if isinstance(written, int) else b""

    async def _describe(self, key: str | bytes, node: Node | None) -> tuple[Item, Node]:
        headers = {"Accept": "application/json"}
        request = self._request("GET", "key", "get", key, headers=headers, expects="value", node=node)
        answer = await self._transport.call(request)
        return _item(answer.document, answer.tag), answer.node

    async def _get(self, key: str | bytes, only: Node | None, download: bool) -> Item | None:
        while True:
            try:
                item, node = await self._describe(key, only)
                if not (download and isinstance(item.value, LongValue)):
                    return item
                if item.value.size > self._max_value_bytes:
                    message = (
                        f"the value of key {shown(key)} has {item.value.size} bytes, and `max_value_bytes` is "
                        f"{self._max_value_bytes}: stream it with `download`, or pass `download=False`"
                    )
                    raise QuorateError("refused", message)
                content = [piece async for piece in self._content(item, item.value.size, node)]
                return replace(item, value=b"".join(content))
            except QuorateError as error:
                if is_absent(error):
                    return None
                if error.code != "stale":
                    raise

    async def _completed(self, item: Item, node: Node, download: bool) -> Item | None:
        """Returns `item` with its blob, as the node that listed it has it, since another node may lag."""
        if not download or not isinstance(item.value, LongValue):
            return item
        current = await self._get(item.key, node, download)
        return current and replace(current, tag=None)

    async def _content(self, item: Item, size: int, first: Node) -> AsyncGenerator[bytes, None]:
        """Yields the blob of exactly this version. Gives up when no node delivers any further byte."""
        nodes = [first, *(node for node in self._transport.nodes if node != first)]
        offset, failures, timeout = 0, 0, max(self._transport.timeout, BLOB_TIMEOUT_S)
        replaced = QuorateError("stale", f"key {shown(item.key)} changed during its download: start again")
        while offset < size:
            headers = if_match(item.tag) | ({"Range": f"bytes={offset}-"} if offset else {})
            request = self._request("GET", "key", "download", item.key, headers=headers, timeout=timeout)
            try:
                with await self._transport.open(request, nodes[0]) as response:
                    # Older nodes ignore `If-Match` on a read.
                    if response.tag != item.tag:
                        raise replaced if response.tag else response.foreign()
                    # A proxy may ignore `Range`.
                    position = offset if response.status == HTTPStatus.PARTIAL_CONTENT else 0
                    while piece := await response.read():
                        start, position = position, position + len(piece)
                        if position > size:
                            raise response.foreign()
                        if position > offset:
                            yield piece[offset - start :]
                            offset, failures = position, 0
                if offset < size:
                    raise ConnectionLostError("unreachable", f"the value of key {shown(item.key)} arrived incomplete")
            except QuorateError as error:
                lacks_version = error.code == "stale" or is_absent(error)
                if not (lacks_version or is_transient(error)):
                    raise
                # Any other node may only be lagging.
                failures += 1
                if lacks_version and (nodes[0] == first or failures > len(nodes)):
                    raise replaced from None
                if failures > len(nodes):
                    message = f"cannot download key {shown(item.key)} beyond byte {offset} from any node: {error}"
                    raise ConnectionLostError("unreachable", message, error.status) from error
                nodes.append(nodes.pop(0))


class _Watch(Stream[Change]):
    def __init__(self, store: Store, request: Request, download: bool) -> None:
        super().__init__(store._transport)
        self._store, self._request, self._download = store, request, download

    def begin(self) -> Request:
        return self._request

    async def translate(self, document: Any, node: Node) -> Sequence[Change]:
        key = unpack(document["key"]) if "key" in document else None
        if "value" not in document:
            return [Change(document["event"], key)]
        item = await self._store._completed(_item(document), node, self._download)
        # If the key is gone by now, its `deleted` event follows.
        return [Change(document["event"], key, item)] if item else []


def _item(document: dict[str, Any], tag: str | None = None) -> Item:
    value = document["value"]
    if isinstance(value, list):
        value = [unpack(member) for member in value]
    elif not isinstance(value, int):
        value = unpack(value)
        if reference := _REFERENCE.fullmatch(value):
            value = LongValue(int(reference[1]))
    return Item(unpack(document["key"]), value, document["conflict"], tag)
