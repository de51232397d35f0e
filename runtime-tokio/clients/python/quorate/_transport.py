"""Sends requests: connection reuse, failover between nodes, and the rule for repeating a request."""

from __future__ import annotations

import json
import logging
import math
import os
import random
import re
import ssl
import weakref
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from . import _wire
from ._errors import ConnectionLostError, NotConnectedError, QuorateError, is_refusal, is_transient
from ._owner import owner_headers
from ._runtime import Body, Connection, Flag, Head, Node, Runtime, now

if TYPE_CHECKING:
    from typing_extensions import Self

DEFAULT_NODE = "http://127.0.0.1:4480"
DEFAULT_TIMEOUT_S = 15.0
"""Longer than a node waits for a quorum, so that the node's own error arrives first."""
CONNECT_TIMEOUT_S = 5.0
MAX_IDLE_CONNECTIONS = 16
MAX_IDLE_S = 2.0
"""Short, because a write has an unknown outcome if a proxy closes its connection just as it is reused."""
MIN_PAUSE_S = 0.1
MAX_PAUSE_S = 5.0
"""Maximum delay between attempts to reconnect a watch or to acquire a lock."""
STOP_TIMEOUT_S = 1.0
"""Time for which `close` waits for background work to end."""
IN_DOUBT = "; the change may have been applied, so read before you retry"

log = logging.getLogger("quorate")
log.addHandler(logging.NullHandler())


@dataclass(frozen=True)
class Request:
    """A request, and the conditions under which another node may get it."""

    method: str
    path: str
    action: str
    """Completes "cannot …" in error messages."""
    query: Sequence[tuple[str, str]] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    body: Body = None
    expects: str | None = None
    """A field of the response, by which it is told from a proxy's own."""
    may_withhold: bool = False
    """Whether a write-only token gets a response without a body."""
    cluster: bool = False
    """Whether any member of the cluster gives the same answer, so that one node's refusal is not final."""
    idempotent: bool = False
    """Whether applying this write twice is the same as applying it once, whatever happens in between."""
    cleanup: bool = False
    """Whether it may be sent while the client closes."""
    node: Node | None = None
    """The only node to try."""
    timeout: float | None = None
    deadline: float = math.inf


@dataclass(frozen=True)
class Answer:
    """A complete JSON response."""

    document: Any
    tag: str | None
    node: Node
    sent_at: float


class Response:
    """A response whose body is still to be read. As a context manager, it releases its connection on exit."""

    def __init__(
        self,
        request: Request,
        node: Node,
        connection: Connection,
        head: Head,
        timeout: float,
        release: Callable[[bool], None],
    ) -> None:
        self._request, self._node, self._connection, self._timeout = request, node, connection, timeout
        self.status, self.headers = head.status, head.headers
        self.tag = head.headers.get("quorate-etag", "").strip('"') or None
        self._release = release

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._release(kind is None)

    async def read(self, timeout: float | None = None) -> bytes:
        """Returns the next piece of the body, or no bytes at its end."""
        try:
            return await self._connection.read(timeout or self._timeout)
        except OSError as error:
            raise _lost(self._request, self._node, error) from error

    async def json(self) -> Any:
        """Reads and parses the body. Returns None if it is not JSON."""
        body = bytearray()
        while piece := await self.read():
            body += piece
            if len(body) > _wire.MAX_DOCUMENT_BYTES:
                raise _in_doubt(self._request, _wire.too_large(f"the response of {self._node}"))
        try:
            return json.loads(body)
        except ValueError:
            return None

    def foreign(self) -> QuorateError:
        """Returns the error for a response that a node would not have sent, such as a proxy's login page."""
        if self.status == HTTPStatus.REQUEST_URI_TOO_LONG:
            why = "the key is too long for a URL: use a transaction, whose keys are in its body"
            return QuorateError("usage", f"cannot {self._request.action}: {why}", self.status)
        message = (
            f"cannot {self._request.action}: the response of {self._node} (HTTP {self.status}) is not from a node; "
            "check the URL and any proxy"
        )
        error = QuorateError("failed", message, self.status)
        was_refused = HTTPStatus.MULTIPLE_CHOICES <= self.status < HTTPStatus.INTERNAL_SERVER_ERROR
        return error if was_refused else _in_doubt(self._request, error)

    async def failure(self) -> QuorateError:
        """Returns the error that an unsuccessful response describes."""
        problem = None
        with suppress(ConnectionLostError):
            problem = await self.json()
        if not (isinstance(problem, dict) and "code" in problem and "detail" in problem):
            return self.foreign()
        error = QuorateError(
            problem["code"], problem["detail"], self.status, problem.get("missing"), problem.get("outcome")
        )
        error.details = problem
        if self.headers.get("retry-after", "").isdecimal():
            error.retry_after = float(self.headers["retry-after"])
        return error


def _lost(request: Request, node: Node, cause: OSError) -> QuorateError:
    message = f"cannot {request.action}: the connection to {node} failed: {cause!r}"
    return _in_doubt(request, ConnectionLostError("unreachable", message))


def _in_doubt(request: Request, error: QuorateError) -> QuorateError:
    """Marks the error of a write that was sent but got no answer from a node."""
    if request.method != "GET":
        error.outcome = "unknown"
        error.args = (f"{error}{IN_DOUBT}",)
    return error


def _may_resend(request: Request, error: QuorateError) -> bool:
    """Returns whether another node may get the request after this failure."""
    if request.method == "GET" or request.idempotent or isinstance(error, NotConnectedError):
        return True
    if error.outcome == "unknown" or isinstance(request.body, AsyncIterator):
        return False
    # These responses state that nothing was changed.
    is_unavailable = error.status == HTTPStatus.SERVICE_UNAVAILABLE
    return is_refusal(error) or (is_unavailable and (request.cluster or error.retry_after is not None))


def _is_fault_of_node(request: Request, error: QuorateError) -> bool:
    if error.code == "timed_out" or error.status == HTTPStatus.TOO_MANY_REQUESTS:
        return False
    return is_transient(error) or (request.cluster and is_refusal(error))


class Backoff:
    """Exponential delays, randomized so that clients do not return all at once."""

    def __init__(self, longest: float) -> None:
        self._longest, self._next = longest, MIN_PAUSE_S

    def reset(self) -> None:
        self._next = MIN_PAUSE_S

    def after(self, error: QuorateError) -> float:
        """Logs a failure that will be retried, and returns the delay in seconds."""
        log.warning("%s (retrying)", error)
        pause, self._next = self._next, min(2 * self._next, self._longest)
        return min(max(pause * random.uniform(0.5, 1), error.retry_after or 0), self._longest)


@dataclass(frozen=True)
class _Idle:
    node: Node
    connection: Connection
    since: float
    process: int


def _close_all(idle: deque[_Idle]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop().connection.close()


class Transport:
    """The connections to a set of nodes. Shared state changes in single steps, so threads need no mutex."""

    def __init__(
        self,
        runtime: Runtime,
        urls: Sequence[str],
        token: str | None,
        timeout: float,
        tls: ssl.SSLContext | None,
        max_pause: float = MAX_PAUSE_S,
    ) -> None:
        _wire.milliseconds(timeout, "timeout")
        # HTTP libraries would quote the token in their own error.
        if token and not re.fullmatch(r"[ -~]+", token):
            raise ValueError("the token contains a line break or another invalid character: strip it")
        self._arguments = (runtime, urls, token, timeout, tls, max_pause)
        self.runtime, self.timeout, self.max_pause, self._tls = runtime, timeout, max_pause, tls
        self.nodes = tuple(dict.fromkeys(Node.parse(url) for url in urls or (DEFAULT_NODE,)))
        """The nodes in the order in which they are tried."""
        self.first_node = self.nodes[0]
        self.closed = runtime.flag()
        self.cleanups: set[Callable[[], Awaitable[object]]] = set()
        """The actions that release the client's leases and registrations."""
        self._headers = {"Authorization": f"Bearer {token}".strip()} if token else {}
        self._idle: deque[_Idle] = deque()
        self._busy: dict[Connection, int] = {}
        self._running: set[Flag] = set()
        weakref.finalize(self, _close_all, self._idle)

    def __reduce__(self) -> tuple[Any, ...]:
        return Transport, self._arguments

    async def call(self, request: Request) -> Answer:
        """Sends a request to each node in turn, for as long as repeating it is safe, and returns the first answer."""
        failures: list[QuorateError] = []
        for node in (request.node,) if request.node else self.nodes:
            try:
                return await self._call(request, node)
            except QuorateError as error:
                if not _is_fault_of_node(request, error):
                    raise
                self.nodes = (*(other for other in self.nodes if other != node), node)
                if not _may_resend(request, error):
                    raise
                failures.append(error)
            if now() >= request.deadline:
                break
        for failure in failures:
            if not isinstance(failure, NotConnectedError):
                raise failure
        reasons = "; ".join(map(str, failures))
        message = f"no node is reachable to {request.action}: {reasons}. Check the URLs, and that the nodes are running"
        raise QuorateError("unreachable", message)

    async def _call(self, request: Request, node: Node) -> Answer:
        sent_at = now()
        with await self.open(request, node) as response:
            document = await response.json()
        is_expected = request.expects is None or (isinstance(document, dict) and request.expects in document)
        is_withheld = response.status == HTTPStatus.NO_CONTENT and request.may_withhold
        if (document is None and not is_withheld) or not is_expected:
            raise response.foreign()
        return Answer(document, response.tag, node, sent_at)

    async def open(self, request: Request, node: Node) -> Response:
        """Sends a request to one node, once. Raises `QuorateError` unless the response is a success."""
        self._check_open(request)
        timeout = min(request.timeout or self.timeout, max(request.deadline - now(), MIN_PAUSE_S))
        credential = self._credential(node)
        headers = {"Host": node.authority, "Accept-Encoding": "identity", **credential, **request.headers}
        if isinstance(request.body, AsyncIterator):
            headers["Transfer-Encoding"] = "chunked"
        elif request.body is not None:
            headers["Content-Length"] = str(len(request.body))
        query = urlencode(request.query, quote_via=quote)
        target = node.path + request.path + (query and f"?{query}")
        connection = self._reuse(node) or await self._connect(node, timeout)
        self._busy[connection] = os.getpid()
        release = partial(self._release, node, connection)
        try:
            self._check_open(request)
            head = await connection.send(request.method, target, headers, request.body, timeout)
        except BaseException as error:
            release(False)
            if isinstance(error, OSError):
                raise _lost(request, node, error) from error
            raise
        response = Response(request, node, connection, head, timeout, release)
        if head.status < HTTPStatus.MULTIPLE_CHOICES:
            return response
        with response:
            failure = await response.failure()
        # A node that has just restarted has a new token, and has done nothing.
        is_outdated = head.status == HTTPStatus.UNAUTHORIZED and self._credential(node) != credential
        if is_outdated and not isinstance(request.body, AsyncIterator):
            return await self.open(request, node)
        raise failure

    def _credential(self, node: Node) -> Mapping[str, str]:
        return self._headers or owner_headers(str(node))

    def _check_open(self, request: Request) -> None:
        if self.closed.is_set() and not request.cleanup:
            raise QuorateError("usage", f"cannot {request.action}: the client is closed; create a new one")

    async def _connect(self, node: Node, timeout: float) -> Connection:
        if node.secure and self._tls is None:
            self._tls = await self.runtime.file_io(ssl.create_default_context)
        try:
            return await self.runtime.connect(node, self._tls if node.secure else None, min(timeout, CONNECT_TIMEOUT_S))
        except OSError as error:
            raise NotConnectedError("unreachable", f"cannot connect to {node}: {error}") from error

    def _reuse(self, node: Node) -> Connection | None:
        with suppress(IndexError):
            while True:
                idle = self._idle.pop()
                # After a fork, the parent still uses the socket.
                is_current = idle.process == os.getpid() and now() - idle.since < MAX_IDLE_S
                if idle.node == node and is_current and idle.connection.is_reusable():
                    return idle.connection
                idle.connection.close()
        return None

    def _release(self, node: Node, connection: Connection, is_intact: bool) -> None:
        del self._busy[connection]
        is_wanted = len(self._idle) < MAX_IDLE_CONNECTIONS and not self.closed.is_set()
        if is_intact and is_wanted and connection.is_reusable():
            self._idle.append(_Idle(node, connection, now(), os.getpid()))
        else:
            connection.close()

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Flag:
        """Runs `work` in the background, and returns a flag that is set when it has ended."""
        ended = self.runtime.flag()

        async def run() -> None:
            self._running.add(ended)
            try:
                await work()
            except Exception:
                log.exception("a background task failed")
            finally:
                self._running.discard(ended)
                ended.set()

        self.runtime.spawn(run())
        return ended

    async def close(self) -> None:
        """Runs the cleanups, and then ends all requests and streams."""
        self.closed.set()
        try:
            for cleanup in self.cleanups.copy():
                await cleanup()
        finally:
            for connection, process in self._busy.copy().items():
                if process == os.getpid():
                    connection.interrupt()
            _close_all(self._idle)
        deadline = now() + STOP_TIMEOUT_S
        for ended in self._running.copy():
            await ended.wait(deadline - now())
