#!/usr/bin/env python3
"""Three Quorate nodes beside three etcd 3.5 nodes: puts and linearizable reads per second, and their latency.

    cargo xtask python tests/bench/compare/grpc/beside_etcd.py QUORATE ETCD [--rounds N] [--seconds N]

QUORATE is a `dist` build. h2load (Debian's nghttp2-client) sends one request at a time per connection to each
cluster's leader: gRPC to etcd, and HTTP/1.1 with an access token to Quorate. Both write one key with 100 bytes to the
same disk. The systems take turns, and each figure is the median of its rounds.
"""

import argparse
import json
import os
import re
import statistics
import sys
import tempfile
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from quorate_harness import DevCluster, Etcd, run, until

CLIENTS = (1, 16, 256)
KEY, VALUE = b"key", b"x" * 100


def leader(leads: Callable[[int], bool]) -> int:
    """Waits for a leader, and returns its number from 1 to 3."""
    return until("a leader is elected", lambda: next(filter(leads, (1, 2, 3)), None), tolerate=(OSError,))


def metric_is_set(url: str, name: str) -> bool:
    with urllib.request.urlopen(url, timeout=5) as response:
        return f"\n{name} 1\n" in response.read().decode()


def start_quorate(binary: str, home: Path, cleanup: ExitStack) -> Callable[[str], list[str]]:
    """Starts the cluster. Returns a function from an operation to the arguments of h2load."""
    cluster = cleanup.enter_context(DevCluster(binary, home))
    cluster.start()
    token = cluster.dev("n1", "token", "create", "load")
    cluster.dev("n1", "sync")
    (home / "value").write_bytes(VALUE)

    def leads(node: int) -> bool:
        return bool(json.loads(cluster.dev(f"n{node}", "cluster", "status", "--json"))["role"] == "leader")

    def arguments(operation: str) -> list[str]:
        url = f"{cluster.urls[leader(leads) - 1]}/v1/registry/keys/{KEY.decode()}"
        body = ["-d", str(home / "value"), "-H", ":method: PUT"] if operation == "put" else []
        return ["--h1", "-H", f"authorization: Bearer {token}", *body, url]

    return arguments


def start_etcd(binary: str, home: Path, cleanup: ExitStack) -> Callable[[str], list[str]]:
    """Starts the cluster. Returns a function from an operation to the arguments of h2load."""
    members = [cleanup.enter_context(Etcd(home / f"etcd{node}", binary)) for node in (1, 2, 3)]
    urls = {node: member.url for node, member in enumerate(members, 1)}
    for member in members:
        member.start("--log-level=error", members=members)
    key = b"\x0a" + bytes([len(KEY)]) + KEY
    for operation, message in (("put", key + b"\x12" + bytes([len(VALUE)]) + VALUE), ("read", key)):
        (home / operation).write_bytes(b"\0" + len(message).to_bytes(4) + message)

    def arguments(operation: str) -> list[str]:
        url = urls[leader(lambda node: metric_is_set(f"{urls[node]}/metrics", "etcd_server_is_leader"))]
        method = "Put" if operation == "put" else "Range"
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        return [*headers, "-d", str(home / operation), f"{url}/etcdserverpb.KV/{method}"]

    return arguments


def load(arguments: list[str], clients: int, seconds: int, log: Path) -> tuple[float, float]:
    """Returns requests per second, and the 99th percentile in milliseconds."""
    log.unlink(missing_ok=True)
    timing = ("-D", str(seconds), "--warm-up-time", "300ms", "--log-file", str(log))
    report = run("h2load", "-c", clients, *timing, *arguments, timeout=None)
    requests = [line.split("\t") for line in log.read_text().splitlines()]
    # A gRPC error has the status 200 too, but no body.
    body = re.search(r"\((\d+)\) data", report)
    if not body or int(body[1]) < len(requests) or any(status != "200" for _, status, _ in requests):
        sys.exit(f"requests failed:\n{report}")
    micros = sorted(int(duration) for _, _, duration in requests)
    return len(micros) / seconds, micros[len(micros) * 99 // 100] / 1_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate")
    parser.add_argument("etcd")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="length of one round")
    options = parser.parse_args()
    print(run(options.etcd, "--version").splitlines()[0], f"; load average {os.getloadavg()[0]:.1f}")
    print("| clients | request | Quorate | etcd | ratio |\n|---|---|---|---|---|")
    with tempfile.TemporaryDirectory(dir=".") as folder, ExitStack() as cleanup:
        home = Path(folder).resolve()
        systems = [start_quorate(options.quorate, home, cleanup), start_etcd(options.etcd, home, cleanup)]
        for operation in ("put", "read"):
            for clients in CLIENTS:
                rounds = [
                    [load(system(operation), clients, options.seconds, home / "log") for system in systems]
                    for _ in range(options.rounds)
                ]
                ours, theirs = (
                    [statistics.median(figure) for figure in zip(*runs, strict=True)]
                    for runs in zip(*rounds, strict=True)
                )
                cells = " | ".join(f"{rate:,.0f}/s, p99 {p99:.2f} ms" for rate, p99 in (ours, theirs))
                print(f"| {clients} | {operation} | {cells} | {ours[0] / theirs[0]:.2f} |", flush=True)


if __name__ == "__main__":
    main()
