#!/usr/bin/env python3
"""Measures Quorate's etcd listener beside etcd 3.5 in the same run, both with fsync. Linux only; needs h2load.

    cargo xtask python tests/bench/etcd_grpc.py BINARY [OPTION...]

By default: puts and linearizable reads of one 100-byte value, sent to the leader over gRPC with one connection per
client, and the pause in writes after `kill -9` of the leader. With `--state-mb`: a large registry under steady writes,
which go through the JSON gateway because h2load cannot vary the key. Data goes under TMPDIR.
"""

import argparse
import base64
import http.client
import itertools
import json
import os
import random
import re
import shutil
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import quorate_harness
from quorate_harness import ROOT, CommandError, Etcd, Node, Process, free_address, free_port, report, require, until

T = TypeVar("T")
TIMEOUT_S = 300
# 2,048 MB of state is a million keys.
ITEM_BYTES = 2048
WRITES_PER_S = 1000
WRITERS = 16
PAGE = 500
REVISIONS_BACK = 10_000


def eventually(check: Callable[[], T | None]) -> T:
    errors = (OSError, http.client.HTTPException, CommandError)
    return until("the condition holds", check, TIMEOUT_S, interval_s=0.01, tolerate=errors)


def run(*command: object) -> str:
    return quorate_harness.run(*command, timeout=TIMEOUT_S)


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def grpc(*fields: bytes | int) -> bytes:
    """Encodes a request whose fields are numbered from 1."""
    body = b"".join(
        varint(tag << 3) + varint(it) if isinstance(it, int) else varint(tag << 3 | 2) + varint(len(it)) + it
        for tag, it in enumerate(fields, 1)
    )
    return b"\0" + len(body).to_bytes(4, "big") + body


def post(connection: http.client.HTTPConnection, path: str, **request: object) -> Any:
    connection.request("POST", f"/v3/{path}", json.dumps(request).encode())
    response = connection.getresponse()
    if response.status != 200:
        raise http.client.HTTPException(response.read())
    return json.load(response)


def put_cheaply(connection: socket.socket, request: dict[str, str]) -> None:
    """Like `post`, but without the header parsing that takes processor time from the servers."""
    body = json.dumps(request).encode()
    head = b"POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n" % len(body)
    connection.sendall(head + body)
    response = b""
    while not response.rstrip().endswith(b"}}"):
        received = connection.recv(4096)
        response += received
        assert received and response.startswith(b"HTTP/1.1 200"), response


class Server(Process):
    """A member of either system, which serves etcd's protocol at `port`."""

    data: Path
    port: int
    launch: Callable[[], object]

    def connect(self) -> closing[http.client.HTTPConnection]:
        return closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S))

    def call(self, path: str, **request: object) -> Any:
        with self.connect() as connection:
            return post(connection, path, **request)

    def read(self) -> Any:
        return self.call("kv/range", key=b64(b"key"))

    def version(self) -> int:
        return int(self.read().get("kvs", [{}])[0].get("version", 0))

    def term(self) -> int:
        return int(eventually(self.read)["header"]["raft_term"])

    def leads(self) -> bool:
        status = self.call("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def load(self, method: str, body: bytes, *flags: object) -> tuple[list[float], int]:
        """Returns the sorted latencies in ms, and the total size of the replies. A failed call has an empty reply."""
        request, log = self.data.with_suffix(".request"), self.data.with_suffix(".latencies")
        request.write_bytes(body)
        log.write_text("")
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        url = f"http://127.0.0.1:{self.port}/etcdserverpb.KV/{method}"
        summary = run("h2load", *headers, "-d", request, "--log-file", log, *flags, url)
        assert " 0 failed, 0 errored, 0 timeout" in summary, summary
        latencies = sorted(int(line.split()[2]) / 1000 for line in log.read_text().splitlines())
        assert latencies, summary
        return latencies, int(re.findall(r"\((\d+)\) data", summary)[0])


Clusters = dict[str, Sequence[Server]]


class QuorateServer(Node, Server):
    timeout_s = TIMEOUT_S

    def __init__(self, binary: str, data: Path, http: str = "off") -> None:
        self.port = free_port()
        self.launch = self.start
        flags = ("--etcd", f"127.0.0.1:{self.port}", "--etcd-auth", "none")
        super().__init__(binary, data, *flags, listen=free_address(), http=http)


class EtcdServer(Etcd, Server):
    pass


def leader(servers: Sequence[Server]) -> Server:
    return eventually(lambda: next(filter(Server.leads, servers), None))


def quorate(node: Node, *arguments: str) -> str:
    return eventually(lambda: [node.text(*arguments)])[0]


def join(first: Node, node: Node, *role: str) -> None:
    quorate(node, "join", quorate(first, "invite", node.id))
    quorate(first, "cluster", "add", node.id, *role)


def start_quorate(binary: str, directories: list[Path], quota_mb: int, stack: ExitStack) -> Sequence[Server]:
    nodes = [QuorateServer(binary, data) for data in directories]
    for node in nodes:
        stack.callback(node.start().kill)
    quorate(nodes[0], "cluster", "init")
    for node in nodes[1:]:
        join(nodes[0], node)
    quorate(nodes[0], "reg", "limits", "--quota", f"{quota_mb}MiB")
    return nodes


def start_etcd(binary: str, directories: list[Path], quota_mb: int, stack: ExitStack) -> Sequence[Server]:
    members = [EtcdServer(data, binary) for data in directories]
    for member in members:
        member.launch = partial(member.start, "--quota-backend-bytes", quota_mb << 20, members=members)
        member.launch()
        stack.callback(member.kill)
    return members


@contextmanager
def cluster(system: str, size: int, options: argparse.Namespace) -> Iterator[Sequence[Server]]:
    quota_mb = 2048 + 3 * options.state_mb
    with tempfile.TemporaryDirectory() as root, ExitStack() as stack:
        directories = [Path(root, f"node{number}") for number in range(size)]
        if system == "quorate":
            servers = start_quorate(options.binary, directories, quota_mb, stack)
        else:
            servers = start_etcd(options.etcd, directories, quota_mb, stack)
        for it in servers:
            eventually(it.read)
        yield servers


def p99(latencies: list[float]) -> float:
    return latencies[len(latencies) * 99 // 100]


def rate(server: Server, method: str, clients: int, seconds: int) -> tuple[float, float]:
    """Returns the calls a second and their 99th percentile."""
    body = grpc(b"key", b"v" * 100) if method == "Put" else grpc(b"key")
    _, reply_bytes = server.load(method, body, "-n", 1)
    assert reply_bytes > (0 if method == "Put" else 100), "the call failed"
    before = server.version()
    latencies, received = server.load(method, body, "-c", clients, "-D", seconds)
    # Replies only grow, with their revisions. Each client may have one more call in flight at the end.
    assert received >= len(latencies) * reply_bytes, "some calls failed"
    if method == "Put":
        assert 0 <= server.version() - before - len(latencies) <= clients, "the key's version does not match the puts"
    return len(latencies) / seconds, p99(latencies)


def pause_ms(servers: Sequence[Server]) -> float:
    """Kills the leader, and starts a put every 10 ms until one succeeds. Earlier ones may hang."""
    victim = leader(servers)
    survivor = next(it for it in servers if it is not victim)
    finished: list[float] = []

    def put() -> None:
        survivor.call("kv/put", key=b64(b"pause"))
        finished.append(time.monotonic())

    with ThreadPoolExecutor(1000) as pool:
        started = time.monotonic()
        victim.kill()
        eventually(lambda: finished or not pool.submit(put))
    victim.launch()
    eventually(victim.read)
    time.sleep(1)
    return (min(finished) - started) * 1000


def compare_requests(clusters: Clusters, size: int, method: str, clients: int, options: argparse.Namespace) -> None:
    runs: dict[str, list[tuple[float, float]]] = {system: [] for system in clusters}
    for _ in range(options.rounds):
        for system, servers in clusters.items():
            runs[system].append(rate(leader(servers), method, clients, options.seconds))
    name = f"{size}-node {'put' if method == 'Put' else 'read'}, {clients} client{'s' * (clients > 1)}"
    for system, results in runs.items():
        report(name, system, statistics.median(calls for calls, _ in results), "1/s")
        report(f"{name}: p99", system, statistics.median(latency for _, latency in results), "ms")
    # Adjacent runs share the machine's other load, so their ratio varies less than either rate.
    ratios = [ours[0] / theirs[0] for ours, theirs in zip(runs["Quorate"], runs["etcd"], strict=True)]
    for title, pick in (("median", statistics.median), ("lowest", min), ("highest", max)):
        report(f"{name}: {title} ratio to etcd", "Quorate", pick(ratios), "")


def throughput(size: int, options: argparse.Namespace) -> None:
    with cluster("quorate", size, options) as ours, cluster("etcd", size, options) as theirs:
        clusters = {"Quorate": ours, "etcd": theirs}
        terms = {system: servers[0].term() for system, servers in clusters.items()}
        for method, clients in itertools.product(("Put", "Range"), options.clients):
            compare_requests(clusters, size, method, clients, options)
        for system, servers in clusters.items():
            report(f"{size}-node elections under load", system, servers[0].term() - terms[system], "")
        if size > 2 and options.kills:
            for system, servers in clusters.items():
                pauses = [pause_ms(servers) for _ in range(options.kills)]
                report(f"{size}-node leader failover, median", system, statistics.median(pauses), "ms")
                report(f"{size}-node leader failover, longest", system, max(pauses), "ms")


def item(number: int) -> dict[str, str]:
    key = b"state/%010d" % number
    return {"key": b64(key), "value": b64(random.randbytes(ITEM_BYTES - len(key)))}


def steady_writes(
    server: Server, keys: int, done: Callable[[float], bool], times: dict[str, float] | None = None
) -> tuple[list[float], float]:
    """Overwrites random keys until `done(seconds)`. Returns the sorted latencies in ms, and the duration."""
    started, turns, stop = time.monotonic(), itertools.count(), False
    latencies: list[float] = []

    def write() -> None:
        with socket.create_connection(("127.0.0.1", server.port), TIMEOUT_S) as connection:
            while not stop:
                request = item(random.randrange(keys))
                time.sleep(max(0, started + next(turns) / WRITES_PER_S - time.monotonic()))
                sent = time.monotonic()
                if times is not None:
                    times[request["value"]] = sent
                put_cheaply(connection, request)
                latencies.append((time.monotonic() - sent) * 1000)

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write) for _ in range(WRITERS)]
        try:
            while not done(time.monotonic() - started) and not any(it.done() for it in writers):
                time.sleep(0.1)
        finally:
            stop = True
    for writer in writers:
        writer.result()
    return sorted(latencies), time.monotonic() - started


def state(system: str, size: int, seconds: float, options: argparse.Namespace) -> dict[str, float]:
    keys = options.state_mb * 10**6 // ITEM_BYTES
    with cluster(system, size, options) as servers:
        server, started, compactions = leader(servers), time.monotonic(), 0

        def fill(start: int) -> None:
            server.call("kv/txn", success=[{"request_put": item(it)} for it in range(start, min(start + 128, keys))])

        def snapshots() -> set[Path]:
            return {*server.data.glob("journal/*.snapshot"), *server.data.glob("member/snap/*.snap")}

        def done(elapsed: float) -> bool:
            # A snapshot counts from its start, so the last one needs time to finish.
            nonlocal seconds, compactions
            if elapsed >= (compactions + 1) * options.compact_every:
                compactions += 1
                server.call("kv/compaction", revision=int(server.read()["header"]["revision"]) - 2 * REVISIONS_BACK)
            seen.update(snapshots())
            has_old_base = options.new_base and any(it.exists() for it in old)
            if system == "quorate" and (has_old_base or len(seen - old) < options.snapshots):
                seconds = elapsed + options.seconds
            return elapsed >= seconds

        first_term = server.term()
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(fill, range(0, keys, 128)))
        result = {"keys": keys, "fill, s": time.monotonic() - started}
        filled_term, old, seen = server.term(), snapshots(), set[Path]()
        latencies, duration = steady_writes(server, keys, done)
        result |= {
            "steady writes, s": duration,
            "writes a second": len(latencies) / duration,
            "snapshots meanwhile": len(seen - old),
            "compactions meanwhile": compactions,
            "p99 write, ms": p99(latencies),
            "slowest write, ms": latencies[-1],
            "leader changes in the fill": filled_term - first_term,
            "leader changes afterwards": server.term() - filled_term,
            "resident memory, MB": max(it.memory("VmRSS") for it in servers) / 1e6,
            "peak memory, MB": max(it.memory("VmHWM") for it in servers) / 1e6,
        }
        page = {"key": b64(b"state/"), "range_end": b64(b"state0"), "limit": PAGE}
        past = int(server.read()["header"]["revision"]) - min(REVISIONS_BACK, len(latencies))
        for name, revision in (("page of 500 with count, ms", 0), ("10,000 revisions back, ms", past)):
            assert int(server.call("kv/range", **page, revision=revision)["count"]) == keys
            times, received = server.load("Range", grpc(b"state/", b"state0", PAGE, revision), "-n", 20)
            assert received > 20 * min(PAGE, keys) * ITEM_BYTES, "some pages failed"
            result[name] = statistics.median(times)
        server.kill()
        started = time.monotonic()
        server.launch()
        eventually(server.read)
        result["restart after kill -9, s"] = time.monotonic() - started
        assert int(server.call("kv/range", **page)["count"]) == keys
        if system == "quorate" and size > 1:
            result["a new member, s"] = new_member(leader(servers), options.binary)
        return result


def new_member(first: Server, binary: str) -> float:
    """Returns the seconds until a new learner serves a linearizable read."""
    assert isinstance(first, QuorateServer)
    server = QuorateServer(binary, first.data.with_name("new"))
    started = time.monotonic()
    with server.start():
        join(first, server, "--learner")
        eventually(server.read)
        return time.monotonic() - started


def watch_latency(system: str, size: int, options: argparse.Namespace) -> float:
    """Returns the 99th percentile from sending a write to receiving its event, in ms. Each key has one watch."""
    sent: dict[str, float] = {}
    latencies: list[float] = []
    with cluster(system, size, options) as servers, leader(servers).connect() as connection:
        requests = (json.dumps({"create_request": {"key": item(it)["key"]}}) for it in range(options.watches))
        connection.request("POST", "/v3/watch", "".join(requests).encode())
        results = (json.loads(line)["result"] for line in connection.getresponse())
        assert all(it["created"] for it in itertools.islice(results, options.watches))
        with ThreadPoolExecutor(1) as pool:
            writes = pool.submit(steady_writes, leader(servers), options.watches, lambda at: at > options.seconds, sent)
            for event in (event for result in results for event in result.get("events", [])):
                latencies.append((time.monotonic() - sent[event["kv"]["value"]]) * 1000)
                if len(latencies) >= WRITES_PER_S * options.seconds // 2:
                    break
        writes.result()
    return p99(sorted(latencies))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--etcd", help="etcd's binary (default: from `cargo xtask tools etcd`)")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3], help="cluster sizes")
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16, 256])
    parser.add_argument("--seconds", type=int, default=5, help="duration of each load, and after the last snapshot")
    parser.add_argument("--rounds", type=int, default=1, help="alternating runs of each load, for a median")
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--state-mb", type=int, default=0, help="fill this much state, in items of 2 KB")
    parser.add_argument("--snapshots", type=int, default=3, help="write until Quorate has started this many snapshots")
    parser.add_argument("--new-base", action="store_true", help="also write until Quorate has replaced its base file")
    parser.add_argument("--compact-every", type=int, default=300, help="seconds between compactions of the history")
    parser.add_argument("--watches", type=int, default=0, help="measure the latency of events with this many watches")
    parser.add_argument("--no-etcd", action="store_true", help="with --state-mb or --watches, measure only Quorate")
    options = parser.parse_args()
    require("h2load", "Debian's nghttp2-client")
    if not options.etcd:
        path = quorate_harness.run("cargo", "xtask", "tools", "etcd", cwd=ROOT, timeout=None)
        options.etcd = shutil.which("etcd", path=path.strip())
    require(options.etcd, "etcd 3.5, for example with `cargo xtask tools etcd`")
    print(run(options.binary, "--version").strip(), "and", run(options.etcd, "--version").splitlines()[0])
    print(f"{os.cpu_count()} cores, load average {os.getloadavg()[0]:.1f}")
    for size in options.nodes:
        if options.watches:
            systems = ["quorate"] if options.no_etcd else ["quorate", "etcd"]
            print(
                f"nodes: {size}, p99 to a watcher:",
                *(f"{it} {watch_latency(it, size, options):.1f} ms" for it in systems),
            )
            continue
        if not options.state_mb:
            throughput(size, options)
            continue
        ours = state("quorate", size, options.seconds, options)
        theirs = {} if options.no_etcd else state("etcd", size, ours["steady writes, s"], options)
        print(f"\n{f'nodes: {size}':28}    quorate{'       etcd' if theirs else ''}")
        for name in ours:
            print(f"{name:28}", *(f"{round(it[name], 2):10}" for it in (ours, theirs) if name in it))


if __name__ == "__main__":
    main()
