"""The API on a healthy cluster."""

import io
import os
import ssl
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest
from client_harness import Cluster, Proxy, eventually, fails
from quorate import Change, Client, Compare, Delete, Entry, Event, Fence, Get, Item, LongValue, LostError, Put
from quorate_harness import TIMEOUT_S

Connect = Callable[..., Client]
AWKWARD = ["a b+c", "/a//b/", "../..", "%2F%", "?x=1&y#z", "a:1", "Zoë\u00a0\u2028🙂", "a\r\nX-Header: 1", "\0"]


def test_store(client: Client) -> None:
    store = client.store()
    assert store.get("s/a") is None
    tag = store.put("s/a", "", new=True)
    assert store.get("s/a") == Item(b"s/a", b"", False, tag)
    for wrong in ("other", f'x", "{tag}', "x\r\nIf-Match: *"):
        with fails("stale"):
            store.put("s/a", "2", tag=wrong)
    assert [store.add("s/count", delta) for delta in (0, 3)] == [0, 3]
    store.update_set("s/set", add=["x", b"\xff", "y"])
    store.update_set("s/set", remove=["y"])
    assert [item.value for item in store.list("s/")] == [b"", 3, [b"x", b"\xff"]]
    changes = store.watch(key="s/a")
    assert [next(changes).event for _ in range(2)] == ["now", "live"]
    store.delete("s/a", tag=tag)
    assert next(changes) == Change("deleted", b"s/a")
    with fails("not_found"):
        client.store("absent").get("s/a")


def test_large_values(client: Client) -> None:
    store, film, copy = client.store(), os.urandom(700_000), io.BytesIO()
    tag = store.upload("film", io.BytesIO(film))
    assert store.get("film") == Item(b"film", film, False, tag)
    assert store.download("film", copy) == len(film) and copy.getvalue() == film
    limited = client.store(max_value_bytes=1000)
    assert limited.get("film", download=False) == Item(b"film", LongValue(len(film)), False, tag)
    with fails("refused", match="max_value_bytes"):
        limited.get("film")
    store.upload("empty", io.BytesIO())
    assert store.download("empty", copy) == 0
    with fails("not_found"):
        store.download("no film", copy)


def test_a_failed_upload_changes_nothing(client: Client, connect: Connect) -> None:
    class BadDisk(io.BytesIO):
        def read(self, size: int | None = -1, /) -> bytes:
            if piece := super().read(size):
                return piece
            raise ConnectionResetError("the source broke")

    client.store().put("upload", "old")
    for size in (10, 600_000):
        with fails("failed", match="the source broke"):
            client.store().upload("upload", BadDisk(bytes(size)))
    with fails("refused"):
        connect(token="wrong").store().upload("upload", io.BytesIO(bytes(30_000_000)))
    assert [item.value for item in client.store().list("upload")] == [b"old"]


def test_registry(client: Client) -> None:
    registry = client.registry
    assert registry.get("r/a") is None
    revision = registry.put("r/a", b"", if_revision=0)
    assert registry.get("r/a") == Entry(b"r/a", b"", revision, revision, 1)
    for wrong in (0, revision - 1):
        with fails("stale"):
            registry.put("r/a", "2", if_revision=wrong)
    done = registry.txn([Compare("r/a", "value", "=", "")], [Put(b"r/\xff", b"\xfe"), Delete("r/a"), Get("r/none")])
    assert (done.succeeded, done.results) == (True, [1, True, None])
    failed = registry.txn([Compare("r/a", "version", ">", 0)], otherwise=[Get(b"r/\xff")])
    assert (failed.succeeded, failed.results) == (False, [Entry(b"r/\xff", b"\xfe", done.revision, done.revision, 1)])
    changes = islice(registry.watch(prefix="r/", from_revision=revision), 4)
    assert [change.event for change in changes] == ["live", "put", "put", "deleted"]
    unknown = islice(registry.watch(prefix="r/", from_revision=revision + 10**9), 3)
    assert [change.event for change in unknown] == ["reset", "now", "live"]
    assert [registry.delete(b"r/\xff") for _ in range(2)] == [True, False]
    with fails("usage"):
        registry.put("r/large", bytes(2_000_000))


def test_a_listing_spans_pages(client: Client) -> None:
    keys = [b"page/%04d" % n for n in range(1100)]
    for start in range(0, len(keys), 100):
        client.registry.txn(then=[Put(key, "x") for key in keys[start : start + 100]])
    assert [entry.key for entry in client.registry.list("page/", keys_only=True)] == keys


def test_text_stays_text(client: Client) -> None:
    store, registry = client.store(), client.registry
    for text in AWKWARD:
        store.put(f"t/{text}", text)
        registry.put(f"t/{text}", text)
    name = "".join(AWKWARD)
    with client.lock(name, value=name) as lock:
        registry.put("fenced", "1", fence=lock)
        assert (holder := client.holder(name)) and holder.value == name.encode()
    expected = sorted((f"t/{text}".encode(), text.encode()) for text in AWKWARD)
    assert [(item.key, item.value) for item in store.list("t/")] == expected
    assert [
        (change.key, change.entry and change.entry.value) for change in islice(registry.watch(prefix="t/"), 9)
    ] == expected
    with client.services.register("text", "one", port=1, meta={"note": "a+b &all=x#%41"}):
        assert len(client.services.find("text", meta={"note": "a+b &all=x#%41"})) == 1
    for name in ("..", "", "a/../b", "a?app=b", "a#b"):
        with fails("usage"):
            client.services.find(name)
    with fails("usage"):
        client.events.publish("..")


def test_wrong_arguments_are_explained(client: Client, connect: Connect) -> None:
    with pytest.raises(ValueError, match="like http://"):
        connect("localhost:4480")
    with pytest.raises(ValueError, match="line break") as caught:
        connect(token="secret\n")
    assert "secret" not in str(caught.value)
    with pytest.raises(TypeError, match="must be a list"):
        client.services.find("web", tags="public")
    with pytest.raises(TypeError):
        client.registry.put("number", 5)  # type: ignore[arg-type]
    with fails("usage"):
        client.lock("short", ttl=0.001)


def test_a_lock_excludes_and_fences(client: Client, connect: Connect) -> None:
    with client.lock("job") as first:
        client.registry.put("job/owner", "first", lease=first.lease, fence=first)
        for wait in (0, 0.2):
            with fails("timed_out", match="'job'"):
                connect().lock("job", wait=wait)
    assert not first.held and client.registry.get("job/owner") is None
    # The candidates that gave up have left the queue.
    assert client.holder("job") is None
    with client.lock("job", wait=0) as second:
        assert second.token > first.token
        first.release()
        with fails("old_token"):
            client.registry.put("job/result", "late", fence=first)
        with fails("old_token"):
            client.registry.txn(then=[Delete("job/result")], fence=Fence("job", first.token))
        client.registry.put("job/result", "current", fence=second)


def test_contenders_share_one_client(client: Client) -> None:
    def increment(_: int) -> int:
        with client.lock("counter", ttl=30) as lock:
            entry = client.registry.get("counter")
            client.registry.put("counter", str(int(entry.value if entry else 0) + 1))
            return lock.token

    with ThreadPoolExecutor(12) as pool:
        assert len(set(pool.map(increment, range(12)))) == 12
    assert (entry := client.registry.get("counter")) and entry.value == b"12"


def test_election_and_stepping_down(cluster: Cluster, client: Client, connect: Connect) -> None:
    leaders, losses = client.observe("scheduler", interval=0.05), list[LostError]()
    assert next(leaders) is None
    with ThreadPoolExecutor() as pool:
        with fails("lost", match="step down"), client.campaign("scheduler", "ada", ttl=4, on_lost=losses.append) as ada:
            assert (leader := next(leaders)) and (leader.value, leader.token) == (b"ada", ada.token)
            successor = pool.submit(connect().campaign, "scheduler", "ben")
            stepdown = pool.submit(cluster.dev, "n2", "stepdown", "scheduler")
            assert ada.wait_lost(TIMEOUT_S) and not successor.done()
        assert successor.result().token > ada.token
        stepdown.result()
    assert next(leader for leader in leaders if leader).value == b"ben"
    assert [loss.code for loss in eventually(lambda: losses)] == ["lost"]


def test_services(client: Client) -> None:
    services = client.services
    changes = services.watch("web")
    assert next(changes).event == "live"
    replaced = services.register("web", "web-1", port=80, address="web.example", ttl=30)
    with services.register("web", "web-1", port=81, address="web.example", tags=["public"], ttl=30):
        assert not replaced.deregister()
        assert [(found.address, found.port) for found in services.find("web", tags=["public"])] == [("web.example", 81)]
        assert services.find("web", tags=["public", "other"]) == []
        assert [service.healthy for service in services.list() if service.name == "web"] == [1]
    gone = next(change for change in changes if change.event == "deleted")
    assert gone.instance and gone.instance.port == 81
    assert not services.deregister("web", "web-1")


def test_a_checked_service_stays_on_its_node(cluster: Cluster, connect: Connect, dead_url: str) -> None:
    with fails("unreachable"):
        connect(dead_url, *cluster.urls).services.register("db", "db-1", port=80, check=f"tcp:{cluster.port + 11}")
    with connect() as registrar:
        registrar.services.register("db", "db-1", port=80, check=f"tcp:{cluster.port + 11}")
    elsewhere = connect(*reversed(cluster.urls)).services
    eventually(lambda: elsewhere.find("db", include_unhealthy=True))
    assert elsewhere.deregister("db", "db-1")


def test_events(client: Client) -> None:
    events = client.events.subscribe("orders.*", "bills.>")
    assert next(events) == Event("live")
    client.events.publish("other", "ignored")
    client.events.publish("orders.new", b"\xff\n\n")
    client.events.publish("bills.a.b", app="shop")
    received = [(event.subject, event.value, event.app) for event in islice(events, 2)]
    assert received == [("orders.new", b"\xff\n\n", None), ("bills.a.b", b"", "shop")]


def test_close_releases_everything(client: Client, connect: Connect) -> None:
    closing = connect()
    lock, lease = closing.lock("closing", ttl=60), closing.lease(60)
    closing.registry.put("closing", "x", lease=lease.id)
    closing.services.register("closing", "one", port=1, ttl=600)
    client.lock("taken")
    changes = closing.registry.watch(prefix="quiet/")
    next(changes)
    with ThreadPoolExecutor() as pool:
        rest, waiter = pool.submit(list, changes), pool.submit(closing.lock, "taken")
        time.sleep(0.2)
        closing.close()
        assert rest.result(10) == []
        with fails("usage", match="closed"):
            waiter.result(10)
    assert not lock.held and not lease.alive
    assert (client.holder("closing"), client.registry.get("closing")) == (None, None)
    eventually(lambda: client.services.find("closing") == [])


def test_a_write_only_token_can_make_every_write(cluster: Cluster, connect: Connect) -> None:
    writer = connect(cluster.urls[0], token=cluster.dev("n1", "token", "create", "writer", "--write-only"))
    store = writer.store()
    assert store.add("w/count", 2) is None
    store.put("w/key", "1")
    store.put("w/blob", bytes(300_000))
    store.update_set("w/set", add=["a"])
    store.delete("w/key")
    writer.registry.put("w/key", "1")
    writer.registry.delete("w/key")
    assert connect(cluster.urls[0]).store().add("w/count") == 3


def test_restricted_and_revoked_tokens(cluster: Cluster, connect: Connect) -> None:
    token = cluster.dev("n1", "token", "create", "limited", "--prefix", "mine/")
    limited = connect(cluster.urls[0], token=token)
    with limited.lock("mine/lock") as lock:
        limited.registry.put("mine/key", "1", fence=lock)
    with fails("refused"):
        limited.lock("theirs")
    changes = limited.registry.watch(prefix="mine/")
    assert [next(changes).event for _ in range(2)] == ["now", "live"]
    cluster.dev("n1", "token", "revoke", token)
    connect().registry.put("mine/key", "2")
    with fails("refused"):
        next(changes)


def test_tls(connect: Connect, tls_proxy: Proxy) -> None:
    with fails("unreachable", match="CERTIFICATE_VERIFY_FAILED"):
        connect(tls_proxy.url).registry.put("tls", "1")
    trusting = connect(tls_proxy.url, tls=ssl.create_default_context(cafile=os.environ["TEST_CERTIFICATE"]))
    trusting.store().put("tls", bytes(300_000))
    assert [item.value for item in trusting.store().list("tls")] == [bytes(300_000)]
