"""The cluster's registry: linearizable keys, transactions and watches."""

from __future__ import annotations

import heapq
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass, replace
from operator import itemgetter
from typing import Any, Literal, Protocol

from ._errors import QuorateError, is_absent
from ._runtime import Node
from ._streams import Stream
from ._transport import Request, Transport
from ._wire import hex_query, if_match, json_body, pack, shown, to_bytes, unpack

MAX_REMEMBERED_KEYS = 16_384
"""Number of a watch's most recently changed initial keys whose revisions it remembers, to drop repeated changes."""

Consistency = Literal["linearizable", "by_lease", "local"]
"""`local` needs no quorum, but may be stale."""


@dataclass(frozen=True)
class Entry:
    """A registry key with its value."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    """The revision of the last change, for `if_revision`."""
    version: int
    lease: int | None = None


@dataclass(frozen=True)
class RegistryChange:
    """An event of a registry watch."""

    event: Literal["now", "live", "put", "deleted", "reset"]
    """`now`: an entry that existed when the watch began. `live`: the initial entries are complete. `reset`: discard any
    cached state; all current entries follow."""
    key: bytes | None = None
    entry: Entry | None = None
    revision: int | None = None
    """The revision of a `put` or `deleted`. The changes of a transaction share one."""


class Fencing(Protocol):
    """A `Lock`, `Holder` or `Fence`."""

    @property
    def name(self) -> str: ...

    @property
    def token(self) -> int: ...


@dataclass(frozen=True)
class Fence:
    """A lock's name and fencing token, for writing on behalf of its holder."""

    name: str
    token: int


@dataclass(frozen=True)
class Compare:
    """A condition of a transaction, as in `Compare("job", "version", "=", 0)`. A missing key's numbers are 0."""

    key: str | bytes
    field: Literal["value", "version", "create_revision", "mod_revision"]
    relation: Literal["=", "!=", "<", ">"]
    operand: str | bytes | int


@dataclass(frozen=True)
class Put:
    """Sets a key in a transaction. Its result is the key's new version."""

    key: str | bytes
    value: str | bytes
    lease: int | None = None


@dataclass(frozen=True)
class Delete:
    """Deletes a key in a transaction. Its result is whether the key existed."""

    key: str | bytes


@dataclass(frozen=True)
class Get:
    """Reads a key in a transaction. Its result is an `Entry` or None."""

    key: str | bytes


Operation = Put | Delete | Get


@dataclass(frozen=True)
class TxnResult:
    """The result of a transaction."""

    succeeded: bool
    """Whether every comparison held, so that `then` ran."""
    revision: int
    results: Sequence[Entry | int | bool | None]
    """One result for each operation of the branch that ran."""


class Registry:
    """The cluster's linearizable key-value store. Keys and values are bytes; strings are encoded as UTF-8."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def get(self, key: str | bytes, *, read: Consistency = "linearizable") -> Entry | None:
        """Returns the entry at `key`, or None if there is none."""
        query, headers = [*hex_query(key=key), ("read", read)], {"Accept": "application/json"}
        action = f"get registry key {shown(key)}"
        request = Request("GET", "/v1/registry/key", action, query, headers, expects="version", cluster=True)
        try:
            return _entry((await self._transport.call(request)).document)
        except QuorateError as error:
            if is_absent(error):
                return None
            raise

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        if_revision: int | None = None,
        lease: int | None = None,
        fence: Fencing | None = None,
    ) -> int:
        """Sets `key` to `value`, and returns the revision of the change.

        Raises `stale` unless the key was last changed at `if_revision`, where 0 means that it does not exist. Raises
        `old_token` unless `fence` is the lock's current holder. The key is deleted when the lease with id `lease` ends.
        """
        request = _write("PUT", key, if_revision, fence)
        query = [*request.query, *([] if lease is None else [("lease", f"{lease:d}")])]
        answer = await self._transport.call(replace(request, query=query, body=to_bytes(value)))
        return int(answer.document["revision"])

    async def delete(self, key: str | bytes, *, if_revision: int | None = None, fence: Fencing | None = None) -> bool:
        """Deletes `key`, and returns whether it existed. The conditions are those of `put`."""
        try:
            await self._transport.call(_write("DELETE", key, if_revision, fence))
        except QuorateError as error:
            if is_absent(error):
                return False
            raise
        return True

    async def list(
        self, prefix: str | bytes = b"", *, keys_only: bool = False, read: Consistency = "linearizable"
    ) -> AsyncGenerator[Entry, None]:
        """Yields the entries with this prefix, in key order. Each page is read at its own revision."""
        after = None
        while True:
            page = (await self._transport.call(_page(prefix, after, keys_only, read))).document
            for document in page["items"]:
                yield _entry(document)
            if "next" not in page:
                return
            after = unpack(page["next"])

    async def txn(
        self,
        compare: Iterable[Compare] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        *,
        fence: Fencing | None = None,
    ) -> TxnResult:
        """Atomically runs `then` if every comparison holds, and `otherwise` if not."""
        body = json_body(
            compare=[*map(_comparison, compare)],
            then=[*map(_operation, then)],
            otherwise=[*map(_operation, otherwise)],
            fence=None if fence is None else {"name": fence.name, "token": fence.token},
        )
        request = Request("POST", "/v1/registry/txn", "run the transaction", body=body, expects="held", cluster=True)
        done = (await self._transport.call(request)).document
        return TxnResult(done["held"], done["revision"], [*map(_result, done["outcomes"])])

    def watch(
        self, *, prefix: str | bytes | None = None, key: str | bytes | None = None, from_revision: int | None = None
    ) -> AsyncGenerator[RegistryChange, None]:
        """Yields the current entries and then every change, once and in order, until the client is closed.

        With `from_revision`, yields only the changes from that revision on. If the connection is lost, resumes on the
        next node. If the missed changes are no longer known, yields `reset` and starts over.
        """
        return _Watch(self._transport, prefix, key, from_revision).follow()


def quorum_probe(prefix: str | bytes) -> Request:
    """Returns a small linearizable read that any caller who may watch `prefix` is allowed."""
    request = _page(prefix, None, True, "linearizable")
    return replace(request, query=[*request.query, ("limit", "1")])


class _Watch(Stream[RegistryChange]):
    def __init__(
        self, transport: Transport, prefix: str | bytes | None, key: str | bytes | None, start: int | None
    ) -> None:
        super().__init__(transport)
        target = key or prefix or ""
        action = f"watch {shown(target)} in the registry"
        self._request = Request("GET", "/v1/registry/watch", action, hex_query(prefix=prefix, key=key))
        self.probe = quorum_probe(target)
        if start is not None:
            # As an event id, a compacted revision gives `reset` and not an error.
            self.last_id = f"{max(start, 1):d}.0"
        self._is_listing = start is None
        self._is_live = self._owes_reset = False
        self._listed: dict[bytes, int] = {}

    def begin(self) -> Request:
        # An unfinished listing cannot be resumed.
        if self._is_listing:
            self.last_id, self._owes_reset = "", self._owes_reset or bool(self._listed)
            self._listed = {}
        return self._request

    async def translate(self, document: Any, node: Node) -> Sequence[RegistryChange]:
        changes = [RegistryChange("reset")] if self._owes_reset else []
        self._owes_reset = False
        event = document["event"]
        if event == "reset":
            self._is_listing, self._is_live, self._listed = True, False, {}
            changes = [RegistryChange("reset")]
        elif event == "now":
            entry = _entry(document)
            self._remember(entry)
            changes.append(RegistryChange("now", entry.key, entry))
        elif event == "live" and not self._is_live:
            self._is_listing, self._is_live = False, True
            self._listed = {key: revision for key, revision in self._listed.items() if revision >= document["from"]}
            changes.append(RegistryChange("live"))
        elif event in ("put", "deleted"):
            key, revision = unpack(document["key"]), document["revision"]
            # Changes start at the revision of the listing's first page, so later pages may include them already.
            if revision > self._listed.get(key, 0):
                changes.append(RegistryChange(event, key, _entry(document) if event == "put" else None, revision))
        return changes

    def _remember(self, entry: Entry) -> None:
        self._listed[entry.key] = entry.mod_revision
        if len(self._listed) >= 2 * MAX_REMEMBERED_KEYS:
            self._listed = dict(heapq.nlargest(MAX_REMEMBERED_KEYS, self._listed.items(), key=itemgetter(1)))


def _page(prefix: str | bytes, after: bytes | None, keys_only: bool, read: Consistency) -> Request:
    query = [*hex_query(prefix=prefix, after=after), ("keys_only", "true" if keys_only else "false"), ("read", read)]
    action = f"list registry prefix {shown(prefix)}"
    return Request("GET", "/v1/registry/keys", action, query, expects="items", cluster=True)


def _write(method: str, key: str | bytes, revision: int | None, fence: Fencing | None) -> Request:
    query = hex_query(key=key) + ([] if fence is None else [("fence", f"{fence.name}:{fence.token:d}")])
    headers = {"If-None-Match": "*"} if revision == 0 else if_match(None if revision is None else f"{revision:d}")
    action = f"{method.lower()} registry key {shown(key)}"
    return Request(method, "/v1/registry/key", action, query, headers, expects="revision", cluster=True)


def _entry(document: dict[str, Any]) -> Entry:
    revisions = document["create_revision"], document["mod_revision"], document["version"]
    return Entry(unpack(document["key"]), unpack(document["value"]), *revisions, document.get("lease"))


def _comparison(compare: Compare) -> object:
    operand = compare.operand if isinstance(compare.operand, int) else pack(compare.operand)
    return {"key": pack(compare.key), "subject": {compare.field: operand}, "relation": compare.relation}


def _operation(operation: Operation) -> object:
    if isinstance(operation, Put):
        return {"put": {"key": pack(operation.key), "value": pack(operation.value), "lease": operation.lease}}
    if isinstance(operation, (Delete, Get)):
        return {"get" if isinstance(operation, Get) else "delete": {"key": pack(operation.key)}}
    raise TypeError(f"a transaction's operation must be a Put, Delete or Get, not {type(operation).__name__}")


def _result(outcome: dict[str, Any]) -> Entry | int | bool | None:
    if "put" in outcome:
        return int(outcome["put"]["version"])
    if "deleted" in outcome:
        return bool(outcome["deleted"]["existed"])
    return _entry(outcome["got"]) if outcome["got"] else None
