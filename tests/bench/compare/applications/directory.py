#!/usr/bin/env python3
"""Measures a replicated directory on two machines: its first copy, a changed file, a restart, and two moves.

    cargo xtask python tests/bench/compare/applications/directory.py BINARY [--files N] [--bytes N]

Needs root, and four times the directory's size on the disk. The data is incompressible, and has no history.
"""

import argparse
import filecmp
import os
import re
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from client import request
from quorate_harness import must, record, until
from quorate_harness.cluster import NAME, PORT, Cluster
from quorate_harness.machines import ip_of, lan, prepare

# Commits on each request. For `/file` it first changes one.
PROGRAM = f"""
import http.server, os, pathlib, socketserver, sqlite3, time
db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS t (x)")
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        started, file = time.monotonic(), pathlib.Path(os.environ["QUORATE_FILES_1"], "0/0")
        if self.path == "/file":
            file.write_bytes(os.urandom(file.stat().st_size))
        db.execute("INSERT INTO t VALUES (1)")
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n%f" % (time.monotonic() - started))
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(("", {PORT}), Handler).serve_forever()
"""
COMMITS = 50


def peak_mb(cluster: Cluster, machine: int) -> int:
    """Returns the sum of the peak memory of a machine's node, watchdogs and program."""
    total = 0
    for process in cluster.lan.processes(machine):
        with suppress(OSError):
            total += sum(map(int, re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process}/status").read_text())))
    return total * 1024 // 10**6


def measure(cluster: Cluster, title: str, machine: int, act: Callable[[], object]) -> None:
    """Prints the time from `act` until the program is ready on `machine`."""
    started = time.time()

    def is_ready() -> bool:
        own = [it for it in cluster.status(1).get("instances", []) if it["node"] == cluster.ids[machine]]
        return any(it["state"] == "ready" and it["since_ms"] > started * 1000 for it in own)

    act()
    until(title, is_ready, timeout_s=3600, interval_s=0.25)
    seconds = time.time() - started
    record(title, "Quorate", seconds, "s")
    print(f"| {title} | {seconds:.1f} s | {peak_mb(cluster, machine)} MB |", flush=True)
    cluster.settled(standbys=1, timeout_s=600)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--files", type=int, default=100_000, metavar="N")
    parser.add_argument("--bytes", type=int, default=100_000, metavar="N", help="the size of each file")
    arguments = parser.parse_args()
    prepare()
    with lan("directory", 2) as machines:
        cluster = Cluster(machines, arguments.binary.resolve())
        first, second = (cluster.database(machine).with_name("data") for machine in machines.machines)
        names = [f"{number // 100}/{number}" for number in range(arguments.files)]
        for name in names:
            (first / name).parent.mkdir(parents=True, exist_ok=True)
            (first / name).write_bytes(os.urandom(arguments.bytes))
        os.sync()
        started = time.time()
        must("cp", "-a", first, second)
        os.sync()
        seconds = time.time() - started
        record("first copy", "cp -a and sync", seconds, "s")
        print(f"| | time | peak memory |\n|---|---|---|\n| `cp -a` and `sync` | {seconds:.1f} s | |")
        shutil.rmtree(second)
        lines = ['files = ["data"]', 'database.main = { path = "main.db", keep = "0s" }', f'ready = "tcp:{PORT}"']
        measure(cluster, "first copy", 1, lambda: cluster.apply([sys.executable, "-c", PROGRAM], lines))
        for title, path in (("a commit", "/"), ("one changed file and a commit", "/file")):
            sent = machines.bytes_over_cable(1)
            times = [float(request("POST", path, host=ip_of(1), timeout_s=60)) for _ in range(COMMITS)]
            sent = (machines.bytes_over_cable(1) - sent) // COMMITS
            record(title, "Quorate", statistics.median(times) * 1000, "ms")
            print(f"| {title}, {sent // 1000} kB of traffic | {statistics.median(times) * 1000:.1f} ms | |")
        measure(cluster, "restart", 1, lambda: cluster.run(1, "app", "restart", NAME))
        measure(cluster, "first move to a node", 2, lambda: cluster.run(1, "app", "move", NAME, cluster.ids[2]))
        measure(cluster, "move back", 1, lambda: cluster.run(1, "app", "move", NAME, cluster.ids[1]))
        return int(filecmp.cmpfiles(first, second, names, shallow=False)[0] != names)


if __name__ == "__main__":
    sys.exit(main())
