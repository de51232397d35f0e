"""An HTTP client for a Quorate key-value store, with no dependencies.

    store = Store("http://127.0.0.1:4480", token=os.environ.get("TOKEN"))
    store.put("colour", "green")
    for change in store.watch(prefix="co"):
        print(change)

You can pass several nodes; unreachable ones are skipped. A node's URL may have a path, such as
`https://example.org/quorate`. Keys and values are bytes; strings are encoded as UTF-8.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import ssl
import time
import urllib.parse
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal
from urllib.parse import SplitResult


@dataclass(frozen=True)
class LongValue:
    """A placeholder for a blob that `list` or `watch` did not download because of `download=False`."""

    size: int
    """The blob's size in bytes."""


Value = bytes | int | list[bytes] | LongValue
"""A register's bytes, a counter's number, or a set's members."""

TIMEOUT_S = 30.0
"""Socket timeout in seconds. On a watch, the node sends a heartbeat every 15 seconds."""
MAX_PAUSE_S = 5.0
"""Maximum delay between attempts to reconnect a watch, in seconds."""
_CHUNK_BYTES = 1 << 20
"""Bodies are sent in chunks of this size, so that the timeout applies to each and not to the whole upload."""
_REFERENCE = re.compile(rb"quorate-content-1:[0-9a-f]{64}:([1-9][0-9]*)(:[0-9a-f]{64})?")
"""Matches the reference that replaces a blob (large value) in JSON responses."""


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
    """An event of a watch."""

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


def partition(key: str | bytes, partitions: int = 256) -> int:
    """Returns the ring partition that `key` belongs to."""
    return zlib.crc32(_bytes(key)) % partitions


class QuorateError(Exception):
    """A node rejected the request, or no node was reachable."""

    def __init__(
        self,
        code: str,
        message: str,
        status: int | None = None,
        missing: str | None = None,
        outcome: str | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        """The error code, as in the CLI's JSON errors: `stale`, `refused`, `unreachable` and others."""
        self.status = status
        """The HTTP status, if there was a response."""
        self.missing = missing
        """`store` if there is no store of that name, `path` if the node's URL is wrong."""
        self.outcome = outcome
        """`unknown` if the write may have been applied despite the error: read before you retry it."""


class ConnectionLostError(QuorateError, ConnectionError):
    """The connection broke or timed out before the response was complete."""


class Store:
    """A store of a mesh, accessed through any of the given nodes."""

    def __init__(self, *nodes: str, token: str | None = None, name: str = "main") -> None:
        self._place = f"/v1/stores/{urllib.parse.quote(name, safe='')}"
        self._nodes = [urllib.parse.urlsplit(node) for node in nodes or ("http://127.0.0.1:4480",)]
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}

    def get(self, key: str | bytes) -> Item | None:
        """Returns the item at `key`, downloading its value whatever the size, or None if the key does not exist."""
        return self._get(key, None)

    def put(self, key: str | bytes, value: str | bytes, *, tag: str | None = None, new: bool = False) -> str | None:
        """Sets `key` to `value` and returns the new ETag.

        With `tag`, writes only if the key has that ETag. With `new`, writes only if the key does not exist. Conditions
        are checked against the contacted node's replica only.
        """
        condition = {"If-None-Match": "*"} if new else {}
        return self._change("PUT", key, tag, condition, _bytes(value))

    def delete(self, key: str | bytes, *, tag: str | None = None) -> None:
        """Deletes `key`. With `tag`, deletes it only if it has that ETag."""
        self._change("DELETE", key, tag, {}, None)

    def add(self, key: str | bytes, delta: int = 1) -> int:
        """Adds `delta` to the counter at `key` and returns the new value."""
        body = json.dumps({"add": delta}).encode()
        return int(self._ask("POST", "counters", {"key": key}, {}, body).json())

    def list(self, prefix: str | bytes = b"", *, download: bool = True) -> Iterator[Item]:
        """Yields the items with this prefix, in key order. With `download=False`, a blob is a `LongValue`."""
        query: dict[str, str | bytes] = {"prefix": prefix}
        while True:
            answer = self._ask("GET", "keys", query, {})
            page = answer.json()
            for document in page["items"]:
                if item := self._completed(_item(document), answer.node, download):
                    yield item
            if "next" not in page:
                return
            query["after"] = _unpacked(page["next"])

    def owner(self, app: str, key: str | bytes) -> Owner:
        """Returns the owner of `key` in the ring `app`. Raises `unreachable` if it currently has none."""
        path = f"/v1/apps/{urllib.parse.quote(app, safe='')}/owner"
        told = self._ask("GET", path, {"key": key}, {}).json()
        return Owner(told["partition"], told["node"], told.get("address"), told["token"])

    def watch(
        self, *, prefix: str | bytes | None = None, key: str | bytes | None = None, download: bool = True
    ) -> Iterator[Change]:
        """Yields the current values and then every change, indefinitely.

        If the connection is lost, reconnects (trying the next node) and resumes with the missed changes. With
        `download=False`, a blob is returned as a `LongValue`.
        """
        named = {"prefix": prefix, "key": key}
        query = {name: value for name, value in named.items() if value is not None}
        last, pause_s = "", 0.0
        while True:
            try:
                connection, node = self._connect(None)
                try:
                    target = self._target(node, "watch", query)
                    answer = _send(connection, "GET", target, {**self._headers, "Last-Event-ID": last}, None)
                    for told, change in _events(answer):
                        if change and change.item:
                            # If the key is gone by now, its `deleted` event follows.
                            if item := self._completed(change.item, node, download):
                                yield Change(change.event, change.key, item)
                        elif change:
                            yield change
                        last, pause_s = told or last, 0.0
                finally:
                    connection.close()
            except QuorateError as error:
                if error.status is not None and error.status < 500 and error.status != 429:
                    raise
            except (OSError, http.client.HTTPException):
                pass
            time.sleep(pause_s)
            pause_s = min(2 * pause_s + 0.1, MAX_PAUSE_S)
            self._nodes.append(self._nodes.pop(0))

    def _get(self, key: str | bytes, node: SplitResult | None) -> Item | None:
        while True:
            try:
                answer = self._ask("GET", "key", {"key": key}, {"Accept": "application/json"}, node=node)
                item = _item(answer.json(), answer.tag)
                if not isinstance(item.value, LongValue):
                    return item
                same = {"If-Match": f'"{item.tag}"'} if item.tag else {}
                content = self._ask("GET", "key", {"key": key}, same, node=answer.node)
            except QuorateError as error:
                if error.code == "not_found" and error.status == http.client.NOT_FOUND and error.missing is None:
                    return None
                if error.code != "stale":
                    raise
            else:
                # Older nodes ignore `If-Match` on a read.
                if content.tag == item.tag:
                    if len(content.body) != item.value.size:
                        raise ConnectionLostError("unreachable", "the value arrived incomplete")
                    return replace(item, value=content.body)

    def _completed(self, item: Item, node: SplitResult, download: bool) -> Item | None:
        """Returns `item` with its blob downloaded from the node that listed it, since another node may lag."""
        if not download or not isinstance(item.value, LongValue):
            return item
        current = self._get(item.key, node)
        return current and replace(current, tag=None)

    def _change(
        self,
        method: str,
        key: str | bytes,
        tag: str | None,
        headers: dict[str, str],
        body: bytes | None,
    ) -> str | None:
        if tag is not None:
            headers["If-Match"] = f'"{tag}"'
        answer = self._ask(method, "key", {"key": key}, headers, body)
        # Check that the body is JSON: a proxy's login page also has status 200.
        answer.json()
        return answer.tag

    def _ask(
        self,
        method: str,
        path: str,
        query: Mapping[str, str | bytes],
        headers: dict[str, str],
        body: bytes | None = None,
        *,
        node: SplitResult | None = None,
    ) -> _Answer:
        """Sends a request to `node`, or to the first reachable node. Never sends a request twice."""
        connection, node = self._connect(node)
        try:
            answer = _send(connection, method, self._target(node, path, query), {**self._headers, **headers}, body)
            tag = answer.headers.get("Quorate-ETag")
            return _Answer(answer.read(), tag.strip('"') if tag else None, node, method)
        except QuorateError:
            raise
        except (OSError, http.client.HTTPException) as error:
            message, outcome = _in_doubt(method, f"the connection to {node.netloc} failed: {error!r}")
            raise ConnectionLostError("unreachable", message, outcome=outcome) from error
        finally:
            connection.close()

    def _target(self, node: SplitResult, path: str, query: Mapping[str, str | bytes]) -> str:
        # Hex-encode keys so that proxies cannot normalize them.
        digits = {f"{name}_hex": _bytes(value).hex() for name, value in query.items()}
        place = path if path.startswith("/") else f"{self._place}/{path}"
        return f"{node.path.rstrip('/')}{place}?{urllib.parse.urlencode(digits)}"

    def _connect(self, only: SplitResult | None) -> tuple[http.client.HTTPConnection, SplitResult]:
        failed: OSError | None = None
        for node in [only] if only else list(self._nodes):
            secure = node.scheme == "https"
            kind = http.client.HTTPSConnection if secure else http.client.HTTPConnection
            connection = kind(node.netloc, timeout=TIMEOUT_S)
            try:
                connection.connect()
                return connection, node
            except OSError as error:
                failed = error
                # Try the other nodes first from now on.
                self._nodes.append(self._nodes.pop(0))
        raise QuorateError("unreachable", f"no node is reachable: {failed}")


@dataclass(frozen=True)
class _Answer:
    body: bytes
    tag: str | None
    node: SplitResult
    method: str

    def json(self) -> Any:
        try:
            return json.loads(self.body)
        except ValueError:
            message, outcome = _in_doubt(self.method, f"the response of {self.node.geturl()} is not from a node")
            raise QuorateError("failed", message, http.client.OK, outcome=outcome) from None


def _send(
    connection: http.client.HTTPConnection, method: str, target: str, headers: dict[str, str], body: bytes | None
) -> http.client.HTTPResponse:
    """Sends a request and returns the response. Raises `QuorateError` unless it is a success."""
    chunks = None
    if body is not None:
        headers = {**headers, "Content-Length": str(len(body))}
        chunks = (body[start : start + _CHUNK_BYTES] for start in range(0, len(body), _CHUNK_BYTES))
    # A server that refuses an upload may close the connection before the body is sent. Its response has the reason.
    with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
        connection.request(method, target, chunks, headers)
    answer = connection.getresponse()
    if answer.status >= http.client.MULTIPLE_CHOICES:
        raise _refusal(method, answer)
    return answer


def _refusal(method: str, answer: http.client.HTTPResponse) -> QuorateError:
    try:
        problem = json.loads(answer.read())
        code, detail = problem["code"], problem["detail"]
        return QuorateError(code, detail, answer.status, problem.get("missing"), problem.get("outcome"))
    except (ValueError, KeyError, TypeError, OSError, http.client.HTTPException):
        message, outcome = f"HTTP {answer.status} {answer.reason}", None
        # A proxy may have passed the request on before it failed.
        if answer.status >= http.client.INTERNAL_SERVER_ERROR:
            message, outcome = _in_doubt(method, message)
        return QuorateError("failed", message, answer.status, outcome=outcome)


def _in_doubt(method: str, message: str) -> tuple[str, str | None]:
    """Returns the error message and outcome for a request that was sent but got no response from a node."""
    if method == "GET":
        return message, None
    return f"{message}; the change may have been applied", "unknown"


def _events(answer: http.client.HTTPResponse) -> Iterator[tuple[str, Change | None]]:
    """Parses server-sent events. Yields each event's id, for resuming, and its change if it has one."""
    told, data = "", ""
    while line := answer.readline():
        name, _, text = line.decode().rstrip("\r\n").partition(": ")
        if name == "id":
            told = text
        elif name == "data":
            data = text
        elif not name and line.strip() == b"":
            yield told, _change(json.loads(data)) if data else None
            told, data = "", ""


def _change(document: dict[str, Any]) -> Change:
    key = _unpacked(document["key"]) if "key" in document else None
    return Change(document["event"], key, _item(document) if "value" in document else None)


def _item(document: dict[str, Any], tag: str | None = None) -> Item:
    value = document["value"]
    if isinstance(value, list):
        value = [_unpacked(member) for member in value]
    elif not isinstance(value, int):
        value = _unpacked(value)
        if reference := _REFERENCE.fullmatch(value):
            value = LongValue(int(reference[1]))
    return Item(_unpacked(document["key"]), value, document["conflict"], tag)


def _unpacked(document: str | dict[str, str]) -> bytes:
    """Decodes bytes from JSON: a string, or a hex object if they are not UTF-8."""
    return document.encode() if isinstance(document, str) else bytes.fromhex(document["hex"])


def _bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value
