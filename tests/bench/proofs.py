#!/usr/bin/env python3
"""Measures what a Merkle root adds to an import, and the latency of proofs over HTTP. Linux only.

cargo xtask python tests/bench/proofs.py BINARY [KEYS]
"""

import http.client
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from quorate_harness import Node, OwnerConnection

ROUNDS = 3
SAMPLES = 500
POLL_SECONDS = 1


def key(number: int) -> str:
    return f"{number * 0x9E3779B97F4A7C15 % 2**64:016x}"


def cpu_seconds(node: Node) -> float:
    """Returns the CPU time of the node and of all finished commands."""
    own = os.times()
    return node.cpu_seconds() + own.children_user + own.children_system


def get(connection: http.client.HTTPConnection, path: str) -> Any:
    connection.request("GET", f"/v1/stores/main/{path}", headers={"Accept": "application/json"})
    response = connection.getresponse()
    assert response.status == 200, response.read()
    return json.load(response)


def connect(node: Node) -> http.client.HTTPConnection:
    connection = OwnerConnection(node.http, node.data, timeout_s=None)
    get(connection, "keys")
    return connection


def latency(connection: http.client.HTTPConnection, route: str, count: int) -> float:
    samples = []
    for number in range(min(SAMPLES, count)):
        start = time.perf_counter()
        get(connection, f"{route}/{key(number)}")
        samples.append((time.perf_counter() - start) * 1000)
    return statistics.median(samples)


def measure(binary: str, rows: Path, count: int, mode: str) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as home, Node(binary, Path(home, "node")).start() as node:
        connection = connect(node)
        if mode != "no tree":
            get(connection, "root")
        start = cpu_seconds(node)
        importer = subprocess.Popen(node.command("import", rows), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        while mode == "polled" and importer.poll() is None:
            get(connection, "root")
            time.sleep(POLL_SECONDS)
        assert importer.wait() == 0
        result = {"import CPU s": cpu_seconds(node) - start}
        if mode != "no tree":
            connection = connect(node)
            assert get(connection, "root")["keys"] == count
            result["with the last root"] = cpu_seconds(node) - start
            result["proof ms"] = latency(connection, "proofs", count)
            result["get ms"] = latency(connection, "keys", count)
        return result


def main() -> None:
    binary, count = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 100_000
    results: dict[str, list[dict[str, float]]] = {"no tree": [], "idle tree": [], "polled": []}
    with tempfile.TemporaryDirectory() as work:
        rows = Path(work, "rows.jsonl")
        with rows.open("w") as file:
            for number in range(count):
                print(json.dumps({"key": key(number), "type": "register", "value": "v" * 100}), file=file)
        for _ in range(ROUNDS):
            for mode, runs in results.items():
                runs.append(measure(binary, rows, count, mode))
    for mode, runs in results.items():
        print(mode, {name: round(statistics.median(run[name] for run in runs), 2) for name in runs[0]})


if __name__ == "__main__":
    main()
