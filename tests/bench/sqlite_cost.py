#!/usr/bin/env python3
"""Measures what replication costs a program, beside the same program without Quorate.

    cargo xtask python tests/bench/sqlite_cost.py BINARY [--turns N] [--max-lag 1s]

Two nodes on loopback keep two copies. The two programs take turns, so that the machine's other load affects both.
It prints a table in Markdown. Take a `dist` build and a quiet machine.
"""

import argparse
import json
import os
import socket
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import TextIO

from quorate_harness import ROOT, Node, Process, form_cluster

ROWS = 1_000
FILL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
MEASUREMENTS = {
    "commit FULL": "commit of one page, `synchronous=FULL`",
    "commit NORMAL": "… `NORMAL`",
    "commit OFF": "… `OFF`",
    "bulk FULL": "commit of 250 pages, `FULL`",
    "read FULL": "query of one row, in its own transaction",
}


def measure(database: sqlite3.Connection, request: str) -> list[float]:
    """Returns the seconds that each repetition took."""
    kind, synchronous = request.split()
    database.execute(f"PRAGMA synchronous={synchronous}")

    def read() -> None:
        for row in range(1, ROWS + 1):
            database.execute("SELECT v FROM small WHERE id = ?", (row,)).fetchall()

    actions: dict[str, tuple[Callable[[], object], int, int]] = {
        "commit": (lambda: database.execute("UPDATE small SET v = random() WHERE id = 1"), 50, 1),
        "bulk": (lambda: database.execute("UPDATE large SET v = randomblob(4000)"), 2, 1),
        "read": (read, 10, ROWS),
    }
    action, repetitions, operations = actions[kind]
    took = []
    for _ in range(repetitions):
        started = time.perf_counter()
        action()
        took.append((time.perf_counter() - started) / operations)
        # Lets the replica's background work finish, which shares this machine.
        time.sleep(0.002)
    return took


def program(address: str, path: str) -> None:
    database = sqlite3.connect(path, isolation_level=None)
    database.execute("PRAGMA journal_mode=WAL")
    database.executescript("CREATE TABLE small (id INTEGER PRIMARY KEY, v); CREATE TABLE large (v)")
    database.execute(f"{FILL} INSERT INTO small SELECT i, random() FROM n", (ROWS,))
    database.execute(f"{FILL} INSERT INTO large SELECT randomblob(4000) FROM n", (250,))
    link = socket.socket(socket.AF_UNIX)
    link.connect(address)
    for request in link.makefile():
        link.sendall(json.dumps(measure(database, request)).encode() + b"\n")


def start_programs(stack: ExitStack, home: Path, node: Node, database: Path, more: str = "") -> tuple[TextIO, TextIO]:
    """Starts the program alone on `database`, and as an application of `node`'s cluster. Returns a link to each."""
    server = stack.enter_context(socket.create_server(str(home / "socket"), family=socket.AF_UNIX))
    server.settimeout(60)
    # The program is this script, so it too must find the harness.
    python = ["env", f"PYTHONPATH={ROOT}/tests/harness", sys.executable, "-B"]
    run = [*python, str(Path(__file__).resolve()), "--program", str(home / "socket")]
    definition = f'name = "shop"\nrun = {json.dumps(run)}\nttl = "60s"\ndatabase.main.path = "main.db"\n{more}'
    (home / "shop.toml").write_text(definition)
    node.run("app", "apply", home / "shop.toml")
    replicated = server.accept()[0].makefile("rw")
    environment = os.environ | {"QUORATE_DATABASE_MAIN": str(database)}
    stack.enter_context(Process(home / "alone.log")).spawn(*run, env=environment)
    return server.accept()[0].makefile("rw"), replicated


def ask(link: TextIO, request: str) -> list[float]:
    """Has a program run `measure`."""
    print(request, file=link, flush=True)
    took: list[float] = json.loads(link.readline())
    return took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--turns", type=int, default=20, metavar="N", help="of each measurement (default: 20)")
    parser.add_argument("--max-lag", metavar="TIME", help="replicate asynchronously")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = [Node(arguments.binary.resolve(), home / name, "--apps", http="off") for name in "ab"]
        form_cluster([stack.enter_context(node).start() for node in nodes])
        lag = f'max_lag = "{arguments.max_lag}"' if arguments.max_lag else ""
        alone, replicated = start_programs(stack, home, nodes[0], home / "alone.db", lag)
        took: dict[tuple[str, bool], list[float]] = {}
        for _ in range(arguments.turns):
            for request in MEASUREMENTS:
                for link in (alone, replicated):
                    took.setdefault((request, link is alone), []).extend(ask(link, request))
    median = {key: statistics.median(times) * 1e6 for key, times in took.items()}
    print("| median | without Quorate, µs | two copies, µs | ratio to `FULL` without Quorate |\n|---|---|---|---|")
    for request, title in MEASUREMENTS.items():
        ratio = median[request, False] / median[f"{request.split()[0]} FULL", True]
        print(f"| {title} | {median[request, True]:,.1f} | {median[request, False]:,.1f} | {ratio:.2f} |")


if __name__ == "__main__":
    if sys.argv[1:2] == ["--program"]:
        program(sys.argv[2], os.environ["QUORATE_DATABASE_MAIN"])
    else:
        main()
