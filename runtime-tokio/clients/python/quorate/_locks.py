"""Leases, locks and leader election."""

from __future__ import annotations

import inspect
import math
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from ._errors import LostError, QuorateError, is_absent, is_transient
from ._registry import Fence
from ._runtime import Node, now
from ._transport import IN_DOUBT, Backoff, Request, Transport, log
from ._wire import hex_query, json_body, milliseconds, pack, shown, unpack

if TYPE_CHECKING:
    from typing_extensions import Self

DEFAULT_TTL_S = 10.0
SAFE_FRACTION = 0.9
"""The part of the TTL for which a holder relies on a renewal, counted from when it was sent. The rest allows for
clock rates that differ by 5 %."""
RENEWALS_PER_TTL = 3
ATTEMPTS_PER_TTL = 4
"""If a renewal is not answered within this fraction of the TTL, the next node is asked."""
CLOCK_CHECK_S = 0.25
"""Longest wait between checks of a lease's deadline. Timers stop while the machine is suspended."""
CAMPAIGN_ROUND_S = 5.0
"""Longest wait of one request for a lock. The next request keeps the place in the queue."""
GRACE_S = 5.0
"""Time allowed for the requests that release a lock, and for those that acquire it beyond `wait`."""


@dataclass(frozen=True)
class Holder:
    """The holder of a lock, or the leader of an election."""

    name: str
    token: int
    value: bytes
    node: str
    """The node that granted the holder's lease."""
    lease: int


class Lease:
    """A lease that is renewed in the background. When it ends, the cluster deletes its keys."""

    def __init__(self, transport: Transport, lease: int, ttl: float, granted_at: float) -> None:
        self._transport, self._id, self._ttl, self._renewed_at = transport, lease, ttl, granted_at
        self._path, self._subject = f"/v1/registry/leases/{lease:d}", f"lease {lease}"
        self._process = os.getpid()
        self._holder: Fence | None = None
        self._loss: str | None = None
        self._is_revoked = False
        self._ended = transport.runtime.flag()
        transport.cleanups.add(self.revoke)
        transport.spawn(self._keep_alive)

    @property
    def id(self) -> int:
        """The id to pass as `lease` to a write."""
        return self._id

    @property
    def alive(self) -> bool:
        """Whether the lease certainly still exists, by this machine's monotonic clock. Once false, it stays false."""
        if os.getpid() != self._process:
            return False
        if now() >= self._deadline():
            self._lose("it was not renewed in time")
        return self._loss is None and not self._is_revoked

    def check(self) -> None:
        """Raises `LostError` unless the lease is alive."""
        if not self.alive:
            raise self._error()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or revoked. Returns false if it is still alive after `timeout` seconds."""
        until = math.inf if timeout is None else now() + timeout
        while self.alive:
            if now() >= until:
                return False
            await self._ended.wait(min(min(until, self._deadline()) - now(), CLOCK_CHECK_S))
        return True

    async def revoke(self) -> bool:
        """Ends the lease. Returns false if no node confirmed that, in which case it expires after its TTL."""
        if os.getpid() != self._process:
            return False
        # Records a lapse that nobody has noticed yet.
        _ = self.alive
        self._is_revoked = True
        self._ended.set()
        self._transport.cleanups.discard(self.revoke)
        request = self._request("DELETE", "revoke", "revision", now() + GRACE_S)
        try:
            await self._transport.call(replace(request, cleanup=True, timeout=GRACE_S / 2))
        except QuorateError as error:
            if not is_absent(error):
                log.warning("%s (it expires within %g s)", error, self._ttl)
                return False
        return True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self.revoke()
        if kind is None and self._loss is not None:
            raise self._error()

    def _deadline(self) -> float:
        return self._renewed_at + SAFE_FRACTION * self._ttl

    def _lose(self, reason: str) -> None:
        if self._loss is None and not self._is_revoked:
            self._loss = reason
            self._ended.set()

    def _error(self) -> LostError:
        reason = self._loss or ("it was released" if self._is_revoked else "it belongs to the parent process")
        return LostError("lost", f"{self._subject} is no longer held: {reason}. Stop the work that depends on it")

    def _notify(self, on_lost: Callable[[LostError], object] | None) -> None:
        # Separate from the renewals, so that a pending request cannot delay the callback.
        async def wait() -> None:
            await self.wait_lost()
            if on_lost and self._loss is not None:
                on_lost(self._error())

        if on_lost:
            self._transport.spawn(wait)

    def _request(self, method: str, verb: str, expects: str, deadline: float) -> Request:
        action = f"{verb} {self._subject}"
        return Request(method, self._path, action, expects=expects, cluster=True, idempotent=True, deadline=deadline)

    async def _keep_alive(self) -> None:
        transport, interval = self._transport, self._ttl / RENEWALS_PER_TTL
        nodes, backoff = list(transport.nodes), Backoff(interval / RENEWALS_PER_TTL)
        due = self._renewed_at + interval
        try:
            while not await self._ended.wait(due - now()) and self.alive and not transport.closed.is_set():
                before, failures = self._renewed_at, list[QuorateError]()
                # A slow attempt is not abandoned when the next one starts, since its answer still counts.
                attempt = transport.spawn(partial(self._renew, nodes[0], failures))
                await attempt.wait(min(self._ttl / ATTEMPTS_PER_TTL, transport.timeout))
                if self._renewed_at > before:
                    due = self._renewed_at + interval
                    backoff.reset()
                else:
                    nodes.append(nodes.pop(0))
                    due = now() + (backoff.after(failures[0]) if failures and self.alive else 0)
        finally:
            # `close` revokes the lease.
            if not transport.closed.is_set():
                self._lose("its renewals were stopped")
                transport.cleanups.discard(self.revoke)

    async def _renew(self, node: Node, failures: list[QuorateError]) -> None:
        try:
            request = replace(self._request("POST", "renew", "ttl_ms", self._deadline()), node=node)
            answer = await self._transport.call(request)
        except QuorateError as error:
            if is_absent(error):
                self._lose("the lease has expired or was revoked")
            failures.append(error)
            return
        if answer.document.get("stepping_down"):
            # The cluster takes the lock one TTL after that request, whatever the renewals.
            self._lose("its holder was asked to step down")
        elif self.alive:
            self._renewed_at = max(self._renewed_at, answer.sent_at)
        # A lock can be released by its token while the lease lives on, and renewals do not report that.
        if (holder := self._holder) and self.alive:
            with suppress(QuorateError):
                current = await get_holder(self._transport, holder.name, node)
                if (current is None or current.token != holder.token) and self.alive:
                    self._lose("another client released it")


class Lock:
    """A lock or leadership that was acquired. As a context manager it is released on exit, and raises `LostError` if it
    was lost before."""

    def __init__(self, lease: Lease, name: str, token: int) -> None:
        self._lease, self._name, self._token = lease, name, token

    @property
    def name(self) -> str:
        """The name of the lock or election."""
        return self._name

    @property
    def token(self) -> int:
        """The fencing token, greater than that of any previous holder."""
        return self._token

    @property
    def lease(self) -> int:
        """The id of the lock's lease. Keys written with it are deleted when the lock is released."""
        return self._lease.id

    @property
    def held(self) -> bool:
        """Whether the lock can be relied on, by this machine's monotonic clock. Once false, it stays false."""
        return self._lease.alive

    def check(self) -> None:
        """Raises `LostError` unless the lock is held."""
        self._lease.check()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost or released. Returns false if it is still held after `timeout` seconds."""
        return await self._lease.wait_lost(timeout)

    async def release(self) -> bool:
        """Releases the lock. Returns false if no node confirmed that, in which case it expires after its TTL."""
        return await self._lease.revoke()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._lease.__aexit__(kind)


def check_callback(on_lost: object) -> None:
    """Rejects a coroutine function, which would be called but never run."""
    if inspect.iscoroutinefunction(on_lost):
        raise TypeError("`on_lost` must be a plain function: cancel a task in it, or await `wait_lost` instead")


async def grant(transport: Transport, ttl: float, deadline: float = math.inf) -> Lease:
    """Obtains a lease and starts renewing it."""
    body = json_body(ttl_ms=milliseconds(ttl, "ttl"))
    request = Request("POST", "/v1/registry/leases", "grant a lease", body=body, expects="lease", cluster=True)
    # With a deadline, a silent node must leave time for another.
    timeout = min(transport.timeout, GRACE_S / 2) if deadline < math.inf else None
    answer = await transport.call(replace(request, timeout=timeout, deadline=deadline))
    return Lease(transport, answer.document["lease"], answer.document["ttl_ms"] / 1000, answer.sent_at)


async def acquire(
    transport: Transport, name: str, ttl: float, wait: float | None, value: str | bytes, priority: int
) -> Lock:
    """Waits for a lock through failures of nodes, and leaves the queue if it gives up."""
    if not isinstance(name, str):
        raise TypeError("a lock's name must be a string")
    if wait is not None and not wait >= 0:
        raise ValueError(f"`wait` must be None or a number of seconds, not {wait!r}")
    until = math.inf if wait is None else now() + wait
    backoff, packed = Backoff(transport.max_pause), pack(value)
    lease: Lease | None = None
    try:
        while True:
            try:
                if lease is not None and not lease.alive:
                    await lease.revoke()
                    lease = None
                # If the answer to a grant is lost, that lease holds nothing and expires.
                lease = lease or await grant(transport, ttl, until + GRACE_S)
                round_s = min(max(until - now(), 0), CAMPAIGN_ROUND_S)
                body = json_body(lease=lease.id, priority=priority, value=packed, wait_ms=math.ceil(round_s * 1000))
                request = replace(_lock_request("POST", "acquire", name, "token"), body=body, idempotent=True)
                timeout = round_s + min(transport.timeout, GRACE_S / 2)
                answer = await transport.call(replace(request, timeout=timeout, deadline=until + GRACE_S))
                if lease.alive:
                    lease._subject = f"lock {shown(name)}"
                    lease._holder = Fence(name, answer.document["token"])
                    return Lock(lease, name, answer.document["token"])
            except QuorateError as error:
                if error.code == "timed_out":
                    if now() >= until:
                        message = f"lock {shown(name)} still has another holder after {wait:g} s: try again later"
                        raise QuorateError("timed_out", message, error.status) from None
                    continue
                if lease is not None and is_absent(error):
                    lease._lose("the lease has expired or was revoked")
                elif not is_transient(error):
                    raise
                await _pause(transport, backoff, error, name, until)
            else:
                await _pause(transport, backoff, lease._error(), name, until)
    except BaseException as error:
        # A coroutine that is being collected cannot wait.
        if lease is not None and not isinstance(error, GeneratorExit):
            await lease.revoke()
        raise


async def _pause(transport: Transport, backoff: Backoff, error: QuorateError, name: str, until: float) -> None:
    """Waits before the next attempt to acquire a lock, or gives up."""
    pause = backoff.after(error)
    if now() + pause >= until + GRACE_S:
        code = "unreachable" if is_transient(error) else error.code
        reason = str(error).removesuffix(IN_DOUBT)
        message = f"lock {shown(name)} was not acquired in time: {reason}; check `quorate cluster status`"
        raise QuorateError(code, message, error.status) from error
    await transport.closed.wait(pause)


async def get_holder(transport: Transport, name: str, node: Node | None = None) -> Holder | None:
    """Returns the holder of a lock, by a linearizable read."""
    request = replace(_lock_request("GET", "find the holder of", name, "waiting"), node=node)
    try:
        found = (await transport.call(request)).document.get("holder")
    except QuorateError as error:
        if is_absent(error):
            return None
        raise
    return Holder(name, found["token"], unpack(found["value"]), found["node"], found["lease"]) if found else None


async def observe(transport: Transport, name: str, interval: float) -> AsyncGenerator[Holder | None, None]:
    """Polls the holder of a lock, and yields it whenever it differs."""
    milliseconds(interval, "interval")
    backoff, seen = Backoff(transport.max_pause), list[Holder | None]()
    while not transport.closed.is_set():
        try:
            holder = await get_holder(transport, name)
        except QuorateError as error:
            if not (is_transient(error) or transport.closed.is_set()):
                raise
            await transport.closed.wait(backoff.after(error))
            continue
        backoff.reset()
        if seen != [holder]:
            seen = [holder]
            yield holder
        await transport.closed.wait(interval)


def _lock_request(method: str, verb: str, name: str, expects: str) -> Request:
    action = f"{verb} lock {shown(name)}"
    return Request(method, "/v1/registry/name", action, hex_query(name=name), expects=expects, cluster=True)
