"""Inputs and results of the measurements in `targets.py`, and helpers for their common workload."""

import math
import sqlite3
import statistics
import subprocess
import sys
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import workload
from client import request
from quorate_harness import Failure, record, until
from quorate_harness.cluster import Cluster, singleton
from quorate_harness.machines import Lan, ip_of

WORKLOAD = [sys.executable, "-I", "-S", workload.__file__]


@dataclass(frozen=True)
class Settings:
    binary: Path
    # Number of repetitions of each fault or move.
    rounds: int
    # The size of the database that rejoins.
    megabytes: int


@dataclass(frozen=True)
class Row:
    """A row of the results table. Rows without a target are for comparison."""

    what: str
    measured: str
    aim: str = ""
    met: bool | None = None


Rows = Generator[Row, None, None]


def percentile(values: Sequence[float], percent: int) -> float:
    """Returns a nearest-rank percentile. With fewer than 100 values, the 99th is the maximum."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def ms(seconds: float) -> str:
    return f"{seconds * 1000:.2f} ms" if abs(seconds) < 0.01 else f"{seconds * 1000:,.0f} ms"


def spread(seconds: Sequence[float]) -> str:
    return f"p50 {ms(percentile(seconds, 50))}, p99 {ms(percentile(seconds, 99))} (of {len(seconds):,})"


def record_spread(name: str, system: str, seconds: Sequence[float]) -> None:
    record(f"{name}, median", system, statistics.median(seconds) * 1000, "ms")
    record(f"{name}, p99", system, percentile(seconds, 99) * 1000, "ms")


def make_database(path: Path, megabytes: int = 0) -> Path:
    """Creates the workload's database, padded to `megabytes` with incompressible data."""
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.executescript(workload.SCHEMA)
        for _ in range(megabytes):
            database.execute(
                "WITH RECURSIVE rows(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM rows WHERE n < ?) "
                "INSERT INTO ballast (value) SELECT randomblob(?) FROM rows",
                (1_000_000 // workload.PAGE, workload.BALLAST),
            )
    return path


def get(machine: int, path: str, timeout_s: float = 3) -> str:
    """Sends a request to the workload on a machine and returns the response."""
    return request("GET", path, host=ip_of(machine), timeout_s=timeout_s)


def count_at(machine: int) -> str | None:
    """Returns the workload's counter on a machine, or `None` if it does not respond."""
    with suppress(Failure):
        return get(machine, "/read")
    return None


def serve_alone(lan: Lan, machine: int, database: Path, synchronous: str = "FULL") -> subprocess.Popen[bytes]:
    """Starts the workload without Quorate, and waits until it answers."""
    words = ["env", f"--chdir={lan.home}", *WORKLOAD, "serve", synchronous, str(database)]
    server = lan.start(machine, "workload", words)
    until("the workload answers", lambda: count_at(machine), interval_s=0.002)
    return server


def serve_in_cluster(
    lan: Lan, binary: Path, more: Sequence[str] = (), ttl: int = 3, synchronous: str = "FULL", megabytes: int = 0
) -> Cluster:
    """Starts a cluster that runs the workload, with the extra definition lines `more`."""
    cluster = Cluster(lan, binary)
    make_database(cluster.database(1), megabytes)
    cluster.apply([*WORKLOAD, "serve", synchronous], [f'dir = "{lan.home}"', *singleton(ttl), *more])
    return cluster
