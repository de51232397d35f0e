"""Measures what a volume with three copies on one disk spends on each byte, commit and line. It needs root.

Costs are sums over the three nodes, and include what they write just after the work. The disk's counter has everyone's
writes, so the machine must be idle. Each case takes under a minute, and `orders` needs PostgreSQL.
"""

import argparse
import os
import random
import re
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from quorate_harness import Failure, report, run
from volume_site import Site, isolate, machines
from volume_speed import IDLE, MB, postgres

KIB = 1024
# Time for a checkpoint that the work has begun.
SETTLE_S = 0.7
COMMITS_S = 2

FILES_BYTES = 120 * MB
FILES_PER_DIRECTORY = 100
# The sizes are spread evenly over the powers of two between these: 256 bytes to 2 MiB.
FILE_BITS = (8, 21)
STREAM_BYTES = 200 * MB
# No multiple of a block, so most blocks are written twice.
PIECE_BYTES = 5_000

ORDERS_SCHEMA = """
CREATE TABLE stock AS SELECT item, 0 AS sold FROM generate_series(1, 20000) AS item;
ALTER TABLE stock ADD PRIMARY KEY (item);
CREATE TABLE orders (id uuid PRIMARY KEY, item integer, placed timestamptz, note text);
CREATE INDEX ON orders (item, placed);
"""
ORDER = r"""
\set item random(1, 20000)
BEGIN;
UPDATE stock SET sold = sold + 1 WHERE item = :item;
INSERT INTO orders SELECT gen_random_uuid(), :item, now(), string_agg(md5(random()::text), ' ')
    FROM generate_series(1, 10);
COMMIT;
"""

LINE_BYTES = 40
# Restore points are ten seconds apart, so this has three of them.
LINES = 33
# More than the largest journal.
WARM_UP_BYTES = 70 * MB

Work = Callable[[], int]
"""Does something durably, and returns the number of its bytes or commits."""


class Cost(NamedTuple):
    seconds: float
    wire_bytes: float
    disk_bytes: float
    switches: float


def context_switches(process: int) -> int:
    total = 0
    for status in Path(f"/proc/{process}/task").glob("*/status"):
        # The thread may have ended.
        with suppress(OSError):
            total += sum(int(line.split()[1]) for line in status.read_text().splitlines() if "ctxt_switches" in line)
    return total


class Bench:
    """A cluster with a volume, and a plain directory on the same disk."""

    def __init__(self, site: Site, rounds: int, *lines: str) -> None:
        # With a short lease, a saturated machine could lose it.
        site.apply(IDLE, ['ttl = "30s"', 'volume.data = { path = "data", copies = 3 }', *lines])
        self.site = site
        self.places = (site.lan.home, site.mount_point(site.settled()))
        self._rounds = rounds

    def _settled_counters(self) -> Cost:
        """Returns the totals so far, without a time."""
        lan = self.site.lan
        plain, volume = self.places
        run("sync", "--file-system", volume)
        time.sleep(SETTLE_S)
        run("sync", "--file-system", plain)

        device = plain.stat().st_dev
        sectors = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]
        # Each packet passes two cables.
        wire = sum(map(lan.bytes_over_cable, lan.machines)) / 2
        switches = sum(context_switches(self.site.node_process(it)) for it in lan.machines)
        return Cost(0, wire, int(sectors) * 512, switches)

    def compare(self, on_plain: Work, on_volume: Work) -> tuple[Cost, Cost]:
        """Returns the median cost of a byte or commit of each. They take turns, since the machine's speed varies."""
        costs: tuple[list[Cost], list[Cost]] = ([], [])
        before = self._settled_counters()
        for _ in range(self._rounds):
            for work, found in zip((on_plain, on_volume), costs, strict=True):
                began = time.monotonic()
                units = work()
                seconds = time.monotonic() - began
                after = self._settled_counters()
                spent = Cost(*(new - old for new, old in zip(after, before, strict=True)))._replace(seconds=seconds)
                found.append(Cost(*(it / units for it in spent)))
                before = after

        plain, volume = (Cost(*map(statistics.median, zip(*it, strict=True))) for it in costs)
        return plain, volume

    def report_bytes(self, name: str, write: Callable[[Path], int]) -> None:
        def work(place: Path) -> int:
            written = write(Path(tempfile.mkdtemp(dir=place)))
            run("sync", "--file-system", place)
            return written

        plain, volume = self.compare(*(partial(work, it) for it in self.places))
        for system, cost in (("plain disk", plain), ("volume", volume)):
            report(f"{name}: rate", system, 1 / cost.seconds / MB, "MB/s")
            report(f"{name}: to disk, per byte", system, cost.disk_bytes, "bytes")
        report(f"{name}: on the wire, per byte", "volume", volume.wire_bytes, "bytes")
        report(f"{name}: share of the plain rate", "volume", plain.seconds / volume.seconds, "")

    def report_commits(self, name: str, on_plain: Work, on_volume: Work) -> None:
        plain, volume = self.compare(on_plain, on_volume)
        for system, cost in (("plain disk", plain), ("volume", volume)):
            report(f"{name}: rate", system, 1 / cost.seconds, "commits/s")
            report(f"{name}: to disk, per commit", system, cost.disk_bytes / KIB, "KiB")
        report(f"{name}: on the wire, per commit", "volume", volume.wire_bytes / KIB, "KiB")
        report(f"{name}: context switches, per commit", "volume", volume.switches, "")
        report(f"{name}: share of the plain rate", "volume", plain.seconds / volume.seconds, "")


def files(site: Site, rounds: int) -> None:
    """Many incompressible files of mixed sizes, as when an archive is unpacked."""
    chance = random.Random(0)
    contents: list[bytes] = []
    total = 0
    while total < FILES_BYTES:
        contents.append(os.urandom(int(2 ** chance.uniform(*FILE_BITS))))
        total += len(contents[-1])

    def write(top: Path) -> int:
        for number, data in enumerate(contents):
            directory = top / str(number // FILES_PER_DIRECTORY)
            directory.mkdir(exist_ok=True)
            (directory / str(number)).write_bytes(data)
        return total

    Bench(site, rounds).report_bytes("mixed files", write)


def stream(site: Site, rounds: int) -> None:
    """One large incompressible file in small pieces, as from a socket."""
    data = memoryview(os.urandom(STREAM_BYTES))

    def write(top: Path) -> int:
        with (top / "stream").open("wb", buffering=0) as file:
            return sum(file.write(data[at : at + PIECE_BYTES]) for at in range(0, len(data), PIECE_BYTES))

    Bench(site, rounds).report_bytes("a file in small pieces", write)


def orders(site: Site, rounds: int) -> None:
    """PostgreSQL, where a commit updates a row, and inserts one of 400 bytes with a random key."""
    bench = Bench(site, rounds, 'user = "postgres"')
    plain, volume = bench.places
    schema, order = plain / "schema.sql", plain / "order.sql"
    schema.write_text(ORDERS_SCHEMA)
    order.write_text(ORDER)

    def work(pgbench: Callable[..., str], clients: int) -> int:
        output = pgbench("-n", "-f", order, "-c", clients, "-T", COMMITS_S)
        return int(re.findall(r"actually processed: (\d+)", output)[0])

    with postgres(plain / "pg") as alone, postgres(volume / "pg") as replicated:
        for pgbench in (alone, replicated):
            pgbench("-n", "-f", schema, "-t", 1)
        for clients in (1, 8):
            name = f"orders, {clients} at a time"
            bench.report_commits(name, partial(work, alone, clients), partial(work, replicated, clients))


def sessions(site: Site, rounds: int) -> None:
    """SQLite with its default journal, which is a new file for each commit, and needs several fsyncs."""

    def work(place: Path) -> int:
        with closing(sqlite3.connect(place / "sessions.db", isolation_level=None)) as database:
            database.execute("CREATE TABLE IF NOT EXISTS sessions (id INTEGER PRIMARY KEY, state)")
            commits, end = 0, time.monotonic() + COMMITS_S
            while time.monotonic() < end:
                database.execute("REPLACE INTO sessions VALUES (abs(random() % 5000), randomblob(200))")
                commits += 1
        return commits

    bench = Bench(site, rounds)
    bench.report_commits("SQLite sessions", *(partial(work, it) for it in bench.places))


def history(site: Site, _: int) -> None:
    """Each second, a request appends a line. The figure is for one replica, before its points are thinned out."""
    site.deploy(volume="copies = 3")
    primary = site.settled()
    site.digests(primary)
    # A new journal has only zeros, and overwriting those takes no history.
    site.ask(primary, "PUT", "/earlier", os.urandom(WARM_UP_BYTES))

    # When a point begins, the undo files of all earlier ones are complete.
    at_points: dict[Path, tuple[int, int]] = {}
    began = time.monotonic()
    for lines in range(1, LINES + 1):
        site.ask(primary, "POST", "/log", os.urandom(LINE_BYTES).hex()[: LINE_BYTES - 1].encode() + b"\n")
        time.sleep(max(0, began + lines - time.monotonic()))
        undo = sorted(site.replica(primary).glob("undo-*"), key=lambda it: int(it.name.removeprefix("undo-")))
        if undo:
            at_points.setdefault(undo[-1], (lines, sum(it.stat().st_blocks * 512 for it in undo[:-1])))

    # The first one had begun before the requests.
    samples = list(at_points.values())[1:]
    if len(samples) < 2:
        raise Failure("too few restore points were recorded")
    (first_lines, first_bytes), (last_lines, last_bytes) = samples[0], samples[-1]
    report("history per appended line", "volume", (last_bytes - first_bytes) / (last_lines - first_lines), "bytes")


def main() -> None:
    cases = {it.__name__: it for it in (files, stream, orders, sessions, history)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("cases", nargs="+", choices=cases)
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="a figure is their median (default: 3)")
    options = parser.parse_args()

    isolate()
    for name in options.cases:
        with machines(name) as lan:
            cases[name](Site(lan, options.binary.resolve()), options.rounds)


if __name__ == "__main__":
    main()
