#!/usr/bin/env python3
"""Measures how long a program cannot commit in a switchover and a failover, by the size of its data.

    cargo xtask python tests/bench/switchover.py BINARY [--megabytes N] [--files N]

Three nodes share this machine's disk, which needs three times the data's size.
"""

import argparse
import itertools
import sqlite3
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from quorate_harness import Node, form_cluster, free_address, record, until

# Commits continuously, and notes its node and the time after each commit.
PROGRAM = """
import os, sqlite3, sys, time
db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
with open(sys.argv[1], "a", buffering=1) as notes:
    while True:
        db.execute("INSERT INTO beats VALUES (1)")
        print(os.environ["QUORATE_NODE"], time.time(), file=notes)
        time.sleep(0.02)
"""
PATIENCE_S = 3600
FILES_PER_DIRECTORY = 1000


def create_data(directory: Path, megabytes: int, files: int) -> None:
    directory.mkdir(parents=True)
    with closing(sqlite3.connect(directory / "main.db", isolation_level=None)) as database:
        database.executescript("CREATE TABLE beats (x); CREATE TABLE large (x); PRAGMA synchronous=OFF")
        for _ in range(megabytes):
            database.execute("INSERT INTO large VALUES (randomblob(1000000))")
        database.execute("PRAGMA journal_mode=WAL")
    for number in range(files):
        path = directory / f"data/{number // FILES_PER_DIRECTORY}/{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(str(number))


def commits(notes: Path) -> list[tuple[str, float]]:
    lines = notes.read_text().split("\n")[:-1] if notes.exists() else []
    return [(node, float(at)) for node, at in map(str.split, lines)]


def settle(nodes: list[Node], files: int) -> None:
    """Waits until every replica is in sync, and the standbys have had time to extract their files."""

    def is_in_sync() -> bool:
        status = nodes[0].documents("app", "list")[0]
        copies = [copy["state"] for database in status["databases"] for copy in database["copies"]]
        return status["state"] == "ready" and len(copies) == 3 * len(status["databases"]) and "behind" not in copies

    until("the replicas are in sync", is_in_sync, PATIENCE_S, interval_s=1)
    if files > 10_000:
        memos = [node.data / "apps/shop/files.memo" for node in nodes]
        until("the standbys have the files", lambda: all(map(Path.exists, memos)), PATIENCE_S, interval_s=1)
    time.sleep(5)


def pause_since(notes: Path, index: int) -> float:
    """Waits until another node commits than at `index`, and returns the longest time between two commits."""
    old = commits(notes)[index][0]
    until("another node commits", lambda: commits(notes)[-1][0] != old, PATIENCE_S, interval_s=0.2)
    return max(later - earlier for (_, earlier), (_, later) in itertools.pairwise(commits(notes)[index:]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--megabytes", type=int, default=10_000, metavar="N", help="the size of the database")
    parser.add_argument("--files", type=int, default=100_000, metavar="N")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as cleanup:
        home = Path(temporary)
        notes = home / "notes"
        nodes = [Node(arguments.binary.resolve(), home / name, "--apps", listen=free_address()) for name in "abc"]
        form_cluster([cleanup.enter_context(node.start()) for node in nodes])
        create_data(nodes[0].data / "apps/shop/files", arguments.megabytes, arguments.files)
        (home / "program.py").write_text(PROGRAM)
        (home / "shop.toml").write_text(
            f'name = "shop"\nrun = ["{sys.executable}", "{home}/program.py", "{notes}"]\nttl = "5s"\n'
            'database.main = { path = "main.db", keep = "0s" }\n' + ('files = ["data"]' if arguments.files else "")
        )
        nodes[0].run("app", "apply", home / "shop.toml")
        pauses = []
        for is_failover in (False, False, False, True):
            settle(nodes, arguments.files)
            index = len(commits(notes)) - 1
            primary = next(it for it, node in enumerate(nodes) if node.id == commits(notes)[index][0])
            if is_failover:
                nodes[primary].kill()
            else:
                nodes[0].attempt("app", "move", "shop", nodes[(primary + 1) % 3].id, timeout=PATIENCE_S)
            pauses.append(pause_since(notes, index))
        moves = pauses[:-1]
        record("switchover, median", "Quorate", statistics.median(moves), "s")
        record("switchover, longest", "Quorate", max(moves), "s")
        record("failover", "Quorate", pauses[-1], "s")
        print(f"| {arguments.megabytes} MB, {arguments.files} files | ", end="")
        print(f"{statistics.median(moves):.2f} s ({min(moves):.2f} to {max(moves):.2f}) | {pauses[-1]:.2f} s |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
