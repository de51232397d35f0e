"""Measures the commit latency of replication, the lag of asynchronous replicas, and the cost of rejoining.

`targets.py` runs this module for `--only commit`, `--only lag`, `--only litestream` and `--only rejoin`.
"""

import bisect
import os
import re
import sqlite3
import statistics
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import zip_longest
from pathlib import Path

from measurement import (
    WORKLOAD,
    Row,
    Rows,
    Settings,
    count_at,
    get,
    make_database,
    ms,
    percentile,
    record_spread,
    serve_alone,
    serve_in_cluster,
    spread,
)
from packages import from_conda_forge
from quorate_harness import Failure, must, record, until
from quorate_harness.cluster import wait_at_random
from quorate_harness.figures import progress
from quorate_harness.machines import Lan, ip_of, lan
from workload import PAGE

LITESTREAM = "0.5.10"
# Interleave commits with and without Quorate, so that disk variance affects both equally.
TURNS, COMMITS = 5, 200
RATE, SECONDS = 1_000, 10
SCATTERED = 100
# Timeout in seconds for the initial replication of a large database, and for a rejoin.
COPYING = 600
# Seconds over which an idle node's traffic is measured.
IDLE = 2


def seconds_in(text: str) -> list[float]:
    return list(map(float, text.split()))


def commit(settings: Settings) -> Rows:
    with lan("commit") as machines:
        machines.start(2, "echo", [*WORKLOAD, "echo"])
        until("the echo listens", machines.log(2, "echo").read_text)
        with machines.inside(1):
            trip = statistics.median(seconds_in(must(*WORKLOAD, "ping", ip_of(2), str(COMMITS))))
        cluster = serve_in_cluster(machines, settings.binary)
        holder = cluster.settled()
        other = cluster.other_than(holder)
        serve_alone(machines, other, make_database(machines.home / "alone.db"))
        took: dict[int, list[float]] = {holder: [], other: []}
        for machine in [holder, other] * TURNS:
            took[machine] += seconds_in(get(machine, f"/commits/{COMMITS}", timeout_s=120))
        # With one machine fewer, a commit waits for one replica instead of two.
        third = cluster.other_than(other)
        machines.pull_cable(third)
        machines.kill(third)
        time.sleep(2)
        get(holder, "/write", timeout_s=30)
        of_two = seconds_in(get(holder, f"/commits/{TURNS * COMMITS}", timeout_s=120))
        # A round trip with the other's sync is the slower of the two, since all machines have the same disk.
        aim = statistics.median(took[other]) + trip + 0.0001
        for nodes, times in (("three", took[holder]), ("two", of_two)):
            record_spread("commit", f"Quorate, {nodes} nodes", times)
            what = f"commit of one page, `copies = 2`, {nodes} nodes with a copy"
            yield Row(what, spread(times), f"p50 {ms(aim)}: the next two and 0.1 ms", statistics.median(times) <= aim)
        record_spread("commit", "SQLite alone", took[other])
        yield Row("the same commit without Quorate", spread(took[other]))
        yield Row("round trip of a page over TCP, p50", ms(trip))


@dataclass
class Load:
    """The workload commits `RATE` times a second, and notes each commit in `file`."""

    file: Path
    thread: threading.Thread

    def commits(self) -> dict[int, float]:
        """Returns the acknowledgement time of each count."""
        lines = self.file.read_text().split("\n")[:-1] if self.file.exists() else []
        return {int(count): float(at) for count, at in map(str.split, lines)}


def start_load(machines: Lan, machine: int) -> Load:
    file = machines.home / "commits"
    file.unlink(missing_ok=True)

    def asks() -> None:
        # The workload may be killed deliberately.
        with suppress(Failure):
            get(machine, f"/load/{RATE}/{SECONDS}/{file.name}", timeout_s=SECONDS * 10)

    load = Load(file, threading.Thread(target=asks, daemon=True))
    load.thread.start()
    until("the load begins", load.commits)
    return load


def count_in(file: int) -> int:
    """Reads the counter directly from a database file, because a replica is locked against SQLite."""
    found = re.search(rb"count=(\d{12})", os.pread(file, PAGE, PAGE))
    return int(found[1]) if found else 0


def lags(machines: Lan, machine: int, copy: Path) -> tuple[list[float], float]:
    """Returns each commit's delay in seconds until it appears in the replica's file, and the achieved rate."""
    counts, times = [0], [0.0]
    with copy.open("rb") as file:

        def has(count: int) -> bool:
            if (now := count_in(file.fileno())) > counts[-1]:
                counts.append(now)
                times.append(time.monotonic())
            return counts[-1] >= count

        load = start_load(machines, machine)
        # Ignore commits from before the first poll.
        started = time.monotonic()
        until("the load ends", lambda: has(0) and not load.thread.is_alive(), SECONDS * 11, interval_s=0.001)
        commits = load.commits()
        until("the copy has the last commit", lambda: has(max(commits)), interval_s=0.001)
    late = [max(0, times[bisect.bisect_left(counts, count)] - at) for count, at in commits.items() if at > started]
    return late, (len(commits) - 1) / (max(commits.values()) - min(commits.values()))


def killed_under_load(machines: Lan, machine: int) -> dict[int, float]:
    """Returns the commits that were acknowledged until then."""
    load = start_load(machines, machine)
    time.sleep(1)
    wait_at_random()
    # Suspend first: disconnecting takes a few milliseconds, during which the program would keep committing.
    machines.pause(machine)
    machines.pull_cable(machine)
    machines.kill(machine)
    return load.commits()


def successor(machines: Lan, dead: int, timeout_s: float = 60) -> int:
    others = [machine for machine in machines.machines if machine != dead]
    return until("another machine takes over", lambda: next(filter(count_at, others), None), timeout_s)


def loss(commits: dict[int, float], surviving: int) -> tuple[int, float]:
    """Returns the number of lost commits, and the seconds from the first to the last of them."""
    gone = [at for count, at in commits.items() if count > surviving]
    progress(f"killed: {len(gone)} acknowledged commits are lost")
    return len(gone), max(gone) - min(gone) if gone else 0


def losses_text(losses: Sequence[tuple[int, float]]) -> str:
    counts, longest = [count for count, _ in losses], max(seconds for _, seconds in losses)
    return f"{min(counts):,} to {max(counts):,} commits, those of {ms(longest)} at most (of {len(losses)})"


def record_lag(system: str, late: Sequence[float], rate: float, losses: Sequence[tuple[int, float]]) -> None:
    record_spread("asynchronous replica's lag", system, late)
    record("commits meanwhile", system, rate, "1/s")
    record("commits lost on kill -9, fewest", system, min(count for count, _ in losses), "")
    record("commits lost on kill -9, most", system, max(count for count, _ in losses), "")


def lag(settings: Settings) -> Rows:
    """Measures replication lag. With `max_lag`, a commit does not wait for the in-sync set."""
    with lan("lag") as machines:
        cluster = serve_in_cluster(machines, settings.binary, ['max_lag = "1s"'], synchronous="NORMAL")
        holder = cluster.settled()
        late, rate = lags(machines, holder, cluster.database(cluster.other_than(holder)))
        what = f"lag of a copy's file, with `max_lag`, {rate:,.0f} commits a second"
        yield Row(what, spread(late), "p99 50 ms", percentile(late, 99) <= 0.05 and rate >= RATE * 0.95)
        losses = []
        for _ in range(settings.rounds):
            commits = killed_under_load(machines, holder)
            losses.append(loss(commits, int(get(successor(machines, holder), "/read"))))
            machines.plug_cable(holder)
            cluster.start(holder)
            holder = cluster.settled(cluster.other_than(holder))
        record_lag("Quorate", late, rate, losses)
        yield Row("lost by `kill -9` of all on its machine, with that program", losses_text(losses))


def litestream(settings: Settings) -> Rows:
    """Measures Litestream with default settings and a replica directory on the same disk."""
    command = from_conda_forge("litestream", LITESTREAM) / "litestream"
    with lan("litestream", 2) as machines:

        def replicate(turn: int) -> str:
            database, replica = make_database(machines.home / f"{turn}.db"), machines.home / f"replica-{turn}"
            serve_alone(machines, 1, database, "NORMAL")
            machines.start(1, "litestream", [command, "replicate", database, replica.as_uri()])
            until("Litestream has a first copy", lambda: any(replica.rglob("*.ltx")))
            return replica.as_uri()

        copy = machines.home / "followed.db"
        machines.start(2, "litestream", [command, "restore", "-f", "-o", copy, replicate(0)])
        until("Litestream follows", copy.exists)
        late, rate = lags(machines, 1, copy)
        yield Row(f"Litestream {LITESTREAM}: lag of `restore -f`, {rate:,.0f} commits a second", spread(late))
        machines.kill(1)
        machines.kill(2)
        losses = []
        for turn in range(1, settings.rounds + 1):
            replica, restored = replicate(turn), machines.home / f"restored-{turn}.db"
            commits = killed_under_load(machines, 1)
            must(command, "restore", "-o", restored, replica)
            with closing(sqlite3.connect(restored)) as database:
                (surviving,) = database.execute("SELECT substr(value, 7) FROM counter").fetchone()
            losses.append(loss(commits, int(surviving)))
            machines.plug_cable(1)
        record_lag(f"Litestream {LITESTREAM}", late, rate, losses)
        yield Row("Litestream: lost by `kill -9` of all on its machine", losses_text(losses))


def pages(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        yield from iter(lambda: file.read(PAGE), b"")


def rejoin(settings: Settings) -> Rows:
    with lan("rejoin") as machines:
        cluster = serve_in_cluster(machines, settings.binary, megabytes=settings.megabytes)
        started = time.monotonic()
        old = cluster.settled(timeout_s=COPYING)
        first_copies = time.monotonic() - started
        other = cluster.other_than(old)
        get(old, "/write", timeout_s=60)
        # Make a commit that is never replicated or acknowledged.
        started = time.monotonic()
        machines.pull_cable(old)
        with machines.inside(old), suppress(Failure):
            get(old, "/write", timeout_s=0.5)
        machines.kill(old)
        get(successor(machines, old, COPYING), f"/scatter/{SCATTERED}", timeout_s=COPYING)
        takeover = time.monotonic() - started
        machines.plug_cable(old)
        started, before = time.monotonic(), machines.bytes_over_cable(old)
        cluster.start(old)
        cluster.settled(other, timeout_s=COPYING)
        took, sent = time.monotonic() - started, machines.bytes_over_cable(old) - before
        time.sleep(IDLE)
        idle = (machines.bytes_over_cable(old) - before - sent) / IDLE
        database = cluster.database(old)
        aside = until("the old database is quarantined", lambda: list(database.parent.glob("main.db.aside-*")))
        differ = sum(one != two for one, two in zip_longest(pages(min(aside)), pages(database)))
        size = database.stat().st_size
        aim = 2e6 * size / 1e9 + differ * PAGE
        what = f"rejoining after divergence, {size / 1e6:,.0f} MB: all bytes over its cable, with headers"
        wanted = f"{aim / 1e6:.2f} MB: 2 MB for each GB, and the {differ} pages that differ"
        yield Row(what, f"{sent / 1e6:.2f} MB", wanted, sent <= aim)
        yield Row("of these, what an idle node sends and gets in that time", f"{idle * took / 1e6:.2f} MB")
        yield Row("from the start of its node until it has every commit", f"{took:.1f} s")
        yield Row("with that database, dead machine to the next commit", f"{takeover:.1f} s")
        yield Row("with that database, from `app apply` until both first copies are whole", f"{first_copies:.1f} s")
