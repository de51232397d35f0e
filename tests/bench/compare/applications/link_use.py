#!/usr/bin/env python3
"""Measures how much of a slow link a node uses to catch up, while commits go on.

    cargo xtask python tests/bench/compare/applications/link_use.py BINARY [--mbit N...] [--seconds N] [--only NAME...]

The third of three machines is behind a token bucket with a queue of 50 ms, and lacks incompressible data that would
fill the link for `--seconds`. The time runs from the start of its node, or from `cluster add`, until it has the data.

*Data* is the share of the link that the missing data alone accounts for. *Traffic* is everything sent to the machine,
with headers, new commits and repetitions. *Steady traffic* is measured from 10 to 90 % of the data, so it leaves out the
waits before and after. The database keeps no history. Needs root, `ip` and `tc`.
"""

import argparse
import json
import os
import statistics
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from time import monotonic

from client import request, writing
from measurement import WORKLOAD, get, make_database
from quorate_harness import Failure, must, report, require, until
from quorate_harness.cluster import HTTP, PORT, Cluster
from quorate_harness.machines import SWITCH, Lan, lan, prepare

FAR = 3
VALUE_BYTES = 50_000
# Ten commits of a page a second take 7 % of a link of 5 Mbit/s.
COMMIT_PAUSE_S = 0.1
# Enough to bridge a late timer, and too little to flatter the result.
BURST_S = 0.02
SAMPLE_S = 0.05
PATIENCE_S = 300


@dataclass(frozen=True)
class Transfer:
    missing_bytes: int
    catch_up: Callable[[], object]
    """Starts the transfer, and returns when it is complete."""
    commit: Callable[[int], str]


@dataclass(frozen=True)
class Sample:
    at: float
    sent: int


def limit(machines: Lan, bytes_per_s: int) -> None:
    """Limits both directions of the far machine's cable."""
    bucket = f"root tbf rate {bytes_per_s}bps burst {round(bytes_per_s * BURST_S)} latency 50ms"
    for machine, device in ((SWITCH, f"v{FAR}"), (FAR, "eth0")):
        with machines.inside(machine):
            must("tc", "qdisc", "add", "dev", device, *bucket.split())


def bytes_sent(machines: Lan) -> int:
    """Reads the bucket's counter. The interface's would miss the headers of segments that are offloaded."""
    with machines.inside(SWITCH):
        return int(json.loads(must("tc", "-s", "-j", "qdisc", "show", "dev", f"v{FAR}"))[0]["bytes"])


@contextmanager
def sampling(machines: Lan) -> Iterator[list[Sample]]:
    """Samples the bytes sent since the block's start, until its end."""
    before = bytes_sent(machines)
    samples = [Sample(monotonic(), 0)]
    done = threading.Event()

    def sample() -> None:
        is_last = False
        while not is_last:
            is_last = done.wait(SAMPLE_S)
            sent = bytes_sent(machines) - before
            samples.append(Sample(monotonic(), sent))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        done.set()
        thread.join()


def registry(cluster: Cluster, machine: int, method: str, key: str, value: bytes | None = None) -> str:
    with cluster.lan.inside(machine):
        path, headers = f"/v1/registry/keys/{key}", cluster.headers(machine)
        return request(method, path, value, headers, host="127.0.0.1", port=HTTP, timeout_s=30)


def registry_transfer(cluster: Cluster, size: int, start: Callable[[], object]) -> Transfer:
    values = max(1, size // VALUE_BYTES)
    for number in range(values):
        registry(cluster, 1, "PUT", f"ballast/{number}", os.urandom(VALUE_BYTES))
    registry(cluster, 1, "PUT", "last", b"yes")

    def catch_up() -> None:
        start()
        # Any other read would be forwarded to the leader.
        read = partial(registry, cluster, FAR, "GET", "last?read=local")
        until("the node has caught up", read, PATIENCE_S, tolerate=(Failure,))

    return Transfer(values * VALUE_BYTES, catch_up, lambda _: registry(cluster, 1, "PUT", "beat", os.urandom(100)))


def add_far_node(cluster: Cluster) -> None:
    cluster.run(1, "cluster", "add", cluster.ids[FAR], "--timeout", f"{PATIENCE_S}s")


def lagging_voter(machines: Lan, binary: Path, size: int) -> Transfer:
    cluster = Cluster(machines, binary)
    machines.kill(FAR)
    return registry_transfer(cluster, size, lambda: cluster.start(FAR))


def new_voter(machines: Lan, binary: Path, size: int) -> Transfer:
    cluster = Cluster(machines, binary, outsiders=[FAR])
    return registry_transfer(cluster, size, lambda: add_far_node(cluster))


def new_replica(machines: Lan, binary: Path, size: int) -> Transfer:
    cluster = Cluster(machines, binary, outsiders=[FAR])
    database = make_database(cluster.database(1), max(1, round(size / 1e6)))
    missing_bytes = database.stat().st_size
    lines = [f'ready = "tcp:{PORT}"', 'database.main = { path = "main.db", keep = "0s" }']
    cluster.apply([*WORKLOAD, "serve", "FULL"], lines)
    primary = cluster.settled(standbys=1, timeout_s=PATIENCE_S)

    def catch_up() -> None:
        add_far_node(cluster)
        cluster.settled(timeout_s=PATIENCE_S)

    return Transfer(missing_bytes, catch_up, lambda _: get(primary, "/write", timeout_s=30))


CASES = {"lagging-voter": lagging_voter, "new-voter": new_voter, "new-replica": new_replica}


def measure(case: str, mbit: int, options: argparse.Namespace) -> None:
    bytes_per_s = mbit * 10**6 // 8
    with lan(f"{case}-{mbit}") as machines:
        transfer = CASES[case](machines, options.binary.resolve(), bytes_per_s * options.seconds)
        os.sync()
        limit(machines, bytes_per_s)
        with writing(transfer.commit, COMMIT_PAUSE_S) as writer:
            writer.first_after(monotonic())
            with sampling(machines) as samples:
                transfer.catch_up()
            last = writer.first_after(monotonic())
    started = samples[0].at
    seconds = samples[-1].at - started
    sent = samples[-1].sent
    name = f"{case.replace('-', ' ')}, {mbit} Mbit/s"
    if sent < transfer.missing_bytes:
        raise Failure(f"{name}: only {sent} of {transfer.missing_bytes} bytes crossed the link")
    capacity = bytes_per_s * seconds
    early = next(it for it in samples if it.sent >= 0.1 * transfer.missing_bytes)
    late = next(it for it in samples if it.sent >= 0.9 * transfer.missing_bytes)
    commits = [it for it in writer.acknowledged if it.number <= last.number]
    latencies = [(it.answered - it.sent) * 1000 for it in commits if it.answered > started]
    report(f"{name}: time", "Quorate", seconds, "s")
    report(f"{name}: time to the first tenth", "Quorate", early.at - started, "s")
    report(f"{name}: data", "Quorate", 100 * transfer.missing_bytes / capacity, "%")
    report(f"{name}: traffic", "Quorate", 100 * sent / capacity, "%")
    report(
        f"{name}: steady traffic", "Quorate", 100 * (late.sent - early.sent) / (late.at - early.at) / bytes_per_s, "%"
    )
    report(f"{name}: commit, median", "Quorate", statistics.median(latencies), "ms")
    report(f"{name}: commit, longest", "Quorate", max(latencies), "ms")
    report(f"{name}: failed commits", "Quorate", last.number - len(commits), "")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--mbit", type=int, nargs="+", default=[5, 20, 100], metavar="N")
    parser.add_argument("--seconds", type=int, default=6, metavar="N", help="that the data needs on a full link")
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES))
    options = parser.parse_args()
    require("tc", "Debian's iproute2")
    prepare()
    for case in options.only:
        for mbit in options.mbit:
            measure(case, mbit, options)


if __name__ == "__main__":
    main()
