"""Failover, unknown outcomes, lost locks and resumed streams."""

import io
import json
import os
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice

import pytest
from client_harness import Cluster, Proxy, eventually, fails
from quorate import Client, Event, Put, _locks, _streams, _wire
from quorate_harness import TIMEOUT_S

Connect = Callable[..., Client]
TTL_S = 4.0


@contextmanager
def scripted(*responses: tuple[int, str, str]) -> Iterator[tuple[str, list[str]]]:
    """Serves each status, content type and body once. Yields the URL, and the `Last-Event-ID` of each request."""
    remaining, ids = iter(responses), list[str]()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            ids.append(self.headers.get("Last-Event-ID", ""))
            status, kind, body = next(remaining)
            self.send_response_only(status)
            self.send_header("Content-Type", kind)
            self.end_headers()
            self.wfile.write(body.encode())

        do_PUT = do_POST = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", ids
        finally:
            server.shutdown()


def problem(status: int, code: str, **details: str) -> tuple[int, str, str]:
    return status, "application/problem+json", json.dumps({"code": code, "detail": "scripted", **details})


def stream(*events: tuple[str, dict[str, object]]) -> tuple[int, str, str]:
    return 200, "text/event-stream", "".join(f"data: {json.dumps(data)}\r\nid: {id}\r\n\r\n" for id, data in events)


def test_unreachable_nodes_are_skipped(cluster: Cluster, connect: Connect, dead_url: str) -> None:
    assert connect(dead_url, *cluster.urls).store().add("skipped") == 1
    assert connect(dead_url, *cluster.urls).store().upload("skipped upload", io.BytesIO(b"whole"))
    assert [item.value for item in connect().store().list("skipped")] == [1, b"whole"]
    with fails("unreachable", match=f"put registry key 'a'.*{dead_url}"):
        connect(dead_url).registry.put("a", "1")


def test_a_wait_for_a_lock_ends_without_any_node(
    connect: Connect, dead_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_locks, "GRACE_S", 0.2)
    with fails("unreachable", match="lock 'job' was not acquired in time"):
        connect(dead_url).lock("job", wait=0.1)


def test_a_write_with_an_unknown_outcome_is_not_repeated(
    cluster: Cluster, client: Client, connect: Connect, proxy: Proxy
) -> None:
    events = client.events.subscribe("once")
    next(events)
    writes: list[Callable[[Client], object]] = [
        lambda lossy: lossy.store().add("once"),
        lambda lossy: lossy.registry.put("once", "1"),
        lambda lossy: lossy.registry.txn(then=[Put("once", "2")]),
        lambda lossy: lossy.events.publish("once", "first"),
    ]
    proxy.drops_answer_to = b"/v1/"
    for write in writes:
        with fails("unreachable", "unknown", match="may have been applied"):
            write(connect(proxy.url, cluster.urls[0]))
    # A read is repeated.
    assert (entry := connect(proxy.url, cluster.urls[0]).registry.get("once")) and entry.version == 2
    assert [item.value for item in client.store().list("once")] == [1]
    client.events.publish("once", "second")
    assert [event.value for event in islice(events, 2)] == [b"first", b"second"]


def test_only_a_definite_failure_moves_a_write(cluster: Cluster, client: Client, connect: Connect) -> None:
    for response, code in [
        (problem(503, "unreachable", outcome="unknown"), "unreachable"),
        ((503, "text/html", "<html>"), "failed"),
        ((200, "application/json", "{}"), "failed"),
    ]:
        with scripted(response) as (url, _), fails(code, "unknown"):
            connect(url, *cluster.urls).registry.put("moved", "1")
    assert client.registry.get("moved") is None
    with scripted(problem(503, "unreachable")) as (minority, _), scripted(problem(409, "refused")) as (outsider, _):
        assert connect(minority, outsider, *cluster.urls).registry.put("moved", "1")


def test_a_silent_node_times_out(cluster: Cluster, connect: Connect, proxy: Proxy) -> None:
    proxy.is_silent = True
    with fails("unreachable", "unknown", match="timed out"):
        connect(proxy.url, *cluster.urls, timeout=0.5).store().add("silent")
    assert connect(proxy.url, *cluster.urls, timeout=1).store().get("silent") is None


def test_connections_are_reused_unless_closed(connect: Connect, proxy: Proxy) -> None:
    store = connect(proxy.url).store()
    for _ in range(20):
        store.get("reused")
    assert proxy.connections < 10
    proxy.cut()
    assert store.add("reused") == 1


def test_a_download_resumes(client: Client, connect: Connect, proxy: Proxy) -> None:
    film, copy = os.urandom(1_000_000), io.BytesIO()
    client.store().put("resumed", film)
    proxy.cuts_after = 300_000
    connect(proxy.url).store().download("resumed", copy)
    assert copy.getvalue() == film and proxy.connections >= 4

    class Replacing(io.BytesIO):
        def write(self, data: object, /) -> int:
            if not self.tell():
                client.store().put("resumed", film[::-1])
            return super().write(data)  # type: ignore[arg-type]

    with fails("stale"):
        connect(proxy.url).store().download("resumed", Replacing())


def test_a_lock_survives_lost_answers(cluster: Cluster, client: Client, connect: Connect, proxy: Proxy) -> None:
    for request in (b"POST /v1/registry/leases", b"POST /v1/registry/name", b"DELETE"):
        proxy.drops_answer_to = request
        lock = connect(proxy.url, *cluster.urls).lock("lossy", ttl=60, wait=10)
        assert (holder := client.holder("lossy")) and holder.token == lock.token
        assert lock.release() and client.holder("lossy") is None


def test_a_holder_knows_before_its_successor_starts(client: Client, connect: Connect, proxy: Proxy) -> None:
    isolated, told = connect(proxy.url), threading.Event()
    lock = isolated.lock("cut off", ttl=TTL_S, on_lost=lambda _: told.set())
    registration = isolated.services.register("cut-off", "one", port=1, ttl=2)
    proxy.is_silent = True
    with client.lock("cut off"):
        assert not lock.held and told.wait(1)
    eventually(lambda: registration.error and not client.services.find("cut-off"))
    proxy.is_silent = False
    # A registration recovers, and a lock does not.
    eventually(lambda: client.services.find("cut-off"))
    with fails("lost", match="not renewed in time"):
        lock.check()


def test_a_holder_notices_when_others_end_its_lock(cluster: Cluster, client: Client) -> None:
    revoked, released = client.lock("revoked", ttl=TTL_S), client.lock("released", ttl=TTL_S)
    for path in (f"leases/{revoked.lease}", f"names/released?token={released.token}"):
        request = urllib.request.Request(f"{cluster.urls[0]}/v1/registry/{path}", method="DELETE")
        request.add_header("Authorization", f"Bearer {cluster.token}")
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()
    for lock, reason in ((revoked, "was revoked|another client"), (released, "another client")):
        with fails("lost", match=reason), lock:
            lock.wait_lost(TIMEOUT_S)


def test_a_waiter_replaces_its_expired_lease(client: Client, connect: Connect, proxy: Proxy) -> None:
    with ThreadPoolExecutor() as pool:
        with client.lock("queue"):
            waiter = pool.submit(connect(proxy.url).lock, "queue", ttl=2)
            eventually(lambda: proxy.connections > 1)
            proxy.drops_answer_to = b"/v1/"
            proxy.cut()
            time.sleep(2)
        proxy.drops_answer_to = None
        lock = waiter.result(TIMEOUT_S)
    assert client.registry.put("queue", "mine", fence=lock)


def test_a_registry_watch_resumes_within_a_transaction(client: Client, connect: Connect, proxy: Proxy) -> None:
    changes = connect(proxy.url).registry.watch(prefix="cut/")
    assert next(changes).event == "live"
    proxy.cuts_after = 1500
    keys = [b"cut/%02d" % n for n in range(40)]
    client.registry.txn(then=[Put(key, "x") for key in keys])
    client.registry.put("cut/end", "x")
    assert [change.key for change in islice(changes, 41)] == [*keys, b"cut/end"]
    assert proxy.connections > 2


def test_a_registry_watch_restarts_its_listing(connect: Connect) -> None:
    def entry(event: str, key: str, revision: int) -> dict[str, object]:
        revisions = {"create_revision": 1, "mod_revision": revision, "revision": revision, "version": 1}
        return {"event": event, "key": key, "value": "", **revisions}

    interrupted = stream(("0", entry("now", "gone", 1)))
    # `b` is on a later page, and changed twice after the first page was read.
    listing = [("0", entry("now", "b", 7)), ("6.0", {"event": "live", "from": 6})]
    complete = stream(*listing, *((str(revision), entry("put", "b", revision)) for revision in (6, 7, 8)))
    compacted = stream(("0", {"event": "reset"}), ("20.0", {"event": "live", "from": 20}))
    with scripted(interrupted, complete, compacted) as (url, ids):
        changes = [(change.event, change.revision) for change in islice(connect(url).registry.watch(), 7)]
    assert [event for event, _ in changes] == ["now", "reset", "now", "live", "put", "reset", "live"]
    assert (changes[4], ids) == (("put", 8), ["", "", "8"])


def test_a_watch_leaves_a_node_without_quorum(cluster: Cluster, connect: Connect) -> None:
    # The event behind the heartbeat must not be reached.
    idle = (200, "text/event-stream", ':\n\ndata: {"event":"reset"}\n\n')
    with scripted(idle, problem(503, "unreachable")) as (url, _):
        assert next(connect(url, *cluster.urls).registry.watch(key="ready")).event == "now"


def test_a_watch_leaves_a_silent_node(
    cluster: Cluster, client: Client, connect: Connect, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_streams, "SILENCE_TIMEOUT_S", 0.5)
    changes = connect(proxy.url, cluster.urls[1]).registry.watch(prefix="silence")
    assert next(changes).event == "live"
    proxy.is_silent = True
    revision = client.registry.put("silence", "1")
    assert next(changes).revision == revision


def test_responses_are_bounded(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_wire, "MAX_DOCUMENT_BYTES", 100)
    with scripted(*[(200, "text/event-stream", "x" * 101)] * 2) as (url, _):
        with fails("failed", match="exceeds 100 bytes"):
            connect(url).registry.get("a")
        with fails("failed", match="exceeds 100 bytes"):
            next(connect(url).registry.watch())


def test_a_subscription_returns_to_its_node(cluster: Cluster, client: Client, connect: Connect, proxy: Proxy) -> None:
    events = connect(proxy.url, cluster.urls[1]).events.subscribe("replayed")
    assert next(events) == Event("live")
    for value in (b"1", b"2"):
        proxy.cut()
        client.events.publish("replayed", value)
        assert next(events).value == value


def test_everything_continues_when_a_node_is_killed(
    faulty: Cluster, client: Client, connect: Connect, proxy: Proxy, request: pytest.FixtureRequest
) -> None:
    survivor = connect(*faulty.urls[1:])
    lock = client.lock("kill", ttl=12)
    # For this lock, the node falls silent without closing its connections.
    stalled = connect(proxy.url, faulty.urls[1]).lock("stall", ttl=12)
    proxy.is_silent = True
    # For this one, each answer takes longer than the client waits before it asks again.
    distant = Proxy(faulty.urls[1])
    request.addfinalizer(distant.close)
    slow = connect(distant.url).lock("slow", ttl=12)
    distant.delay_s = 3.05
    client.services.register("kill", "stays", port=1, address="stays.example", ttl=12)
    leaving = survivor.services.register("kill", "leaves", port=2, address="leaves.example", ttl=60)
    client.store().put("kill/old", "1")
    eventually(lambda: survivor.store().get("kill/old") and len(client.services.find("kill")) == 2)
    entries, items = client.registry.watch(prefix="kill/"), client.store().watch(prefix="kill/")
    instances, events = client.services.watch("kill"), client.events.subscribe("kill")
    for changes in (entries, items, instances, events):
        assert "live" in (change.event for change in changes)
    revisions = [client.registry.put("kill/key", "before")]

    faulty.dev("kill", "n1")
    killed_at = time.monotonic()
    # A failure of the leader can leave the outcome of a write unknown, so wait for the next one.
    eventually(lambda: survivor.registry.put("ready", "yes"))
    revisions += [client.registry.put("kill/key", str(n), fence=lock) for n in range(3)]
    assert [change.revision for change in islice(entries, 4)] == revisions
    client.store().put("kill/new", "2")
    assert next(change for change in items if change.event != "live").key == b"kill/new"
    leaving.deregister()
    change = next(instances)
    while change.instance and change.instance.id == "stays":
        # Its renewal now comes from another node.
        change = next(instances)
    assert change.event == "deleted" and change.instance and change.instance.id == "leaves"
    assert next(events) == Event("missed")
    assert not lock.wait_lost(killed_at + 11 - time.monotonic()) and stalled.held and slow.held
    assert [instance.id for instance in survivor.services.find("kill")] == ["stays"]
