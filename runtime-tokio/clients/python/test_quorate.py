"""Tests the client against real nodes. Run by `tests/processes/clients.rs`, which passes two nodes of a mesh."""

import http.server
import socket
import sys
import threading
from collections.abc import Callable

from quorate import Change, Item, LongValue, QuorateError, Store, partition


def failure(action: Callable[[], object]) -> QuorateError:
    try:
        action()
    except QuorateError as error:
        return error
    raise AssertionError("the call should have failed")


def long_values(node: str) -> None:
    store, film = Store(f"{node}/"), bytes(range(256)) * 1200
    tag = store.put("long/film", film)
    assert store.get("long/film") == Item(b"long/film", film, False, tag)
    assert [item.value for item in store.list("long/")] == [film]
    assert [item.value for item in store.list("long/", download=False)] == [LongValue(len(film))]
    assert next(store.watch(prefix="long/")).item == Item(b"long/film", film, False)
    refused = failure(lambda: Store(node, token="wrong").put("long/film", bytes(30_000_000)))
    assert (refused.status, refused.outcome) == (401, None), refused
    assert failure(lambda: Store(f"{node}/wrong").get("long/film")).missing == "path"
    # The owner's token is sent only to the exact URL that the node has saved with it.
    assert failure(lambda: Store(node.replace("127.0.0.1", "localhost")).get("long/film")).status == 401


class BrokenProxy(http.server.BaseHTTPRequestHandler):
    """Responds with the status in the first path segment, or closes the connection if that is 0."""

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if status := int(self.path.split("/")[1]):
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(b"<html>")

    do_GET = do_PUT


def broken_proxies() -> None:
    server = http.server.HTTPServer(("127.0.0.1", 0), BrokenProxy)
    threading.Thread(target=server.serve_forever, daemon=True).start()

    def check(status: int, outcome: str | None) -> None:
        store = Store(f"http://127.0.0.1:{server.server_port}/{status}")
        assert failure(lambda: store.put("a", "1")).outcome == outcome, status
        assert failure(lambda: store.get("a")).outcome is None, status

    for status, outcome in [(0, "unknown"), (200, "unknown"), (504, "unknown"), (301, None), (404, None)]:
        check(status, outcome)


def main() -> None:
    assert [partition(key) for key in ("", "a", "user-1", b"Zo\xc3\xab")] == [0, 67, 20, 42]
    nodes = sys.argv[1:]
    long_values(nodes[0])
    broken_proxies()
    # An unreachable node is skipped.
    unreachable = socket.socket()
    unreachable.bind(("127.0.0.1", 0))
    store = Store(f"http://127.0.0.1:{unreachable.getsockname()[1]}", *nodes)
    assert store.get("a/b c") is None
    tag = store.put("a/b c", "<1>", new=True)
    item = store.get("a/b c")
    assert item == Item(b"a/b c", b"<1>", False, tag), item
    try:
        store.put("a/b c", "2", new=True)
        raise AssertionError("the put should have failed: the key exists")
    except QuorateError as error:
        assert error.code == "stale", error
    try:
        Store(*nodes, name="nosuch").get("a/b c")
        raise AssertionError("there is no such store")
    except QuorateError as error:
        assert error.missing == "store", error
    store.put(b"a/\xff", b"\xff")
    assert store.add("count", 3) + store.add("count", -1) == 5
    for n in range(3):
        store.put(f"many/{n}", str(n))
    assert [item.value for item in store.list("many/")] == [b"0", b"1", b"2"]

    try:
        store.owner("shop", "user-1")
        raise AssertionError("there is no cluster")
    except QuorateError as error:
        assert error.status == 409, error

    changes = store.watch(prefix="a/")
    assert [next(changes).key for _ in range(2)] == [b"a/b c", b"a/\xff"]
    assert next(changes) == Change("live")
    store.put("a/new", "1")
    assert next(changes) == Change("changed", b"a/new", Item(b"a/new", b"1", False))
    # The test kills the node that is being read from, and writes to the other.
    print("watching", flush=True)
    missed = next(change for change in changes if change.event != "live")
    assert missed == Change("deleted", b"a/new"), missed
    print("done", flush=True)


if __name__ == "__main__":
    main()
