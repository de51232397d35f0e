#!/usr/bin/env python3
"""Commits and elections of a cluster while its nodes send each other a large import over the same lines.

    cargo xtask python tests/bench/compare/bulk/beside.py [--rounds N] [--mbit N] BINARY...

Three nodes listen behind lines of 20 Mbit/s each way. One client writes to the registry, one key after the other: first
with nothing else to do, then while the leader's import of 16 MB goes to the others. Then another node imports, and the
leader is killed meanwhile. The binaries take turns, and medians are shown.
"""

import argparse
import base64
import json
import random
import socket
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import quorate_harness
from quorate_harness import until

PACKET_BYTES = 4096
# Bytes buffered before the sender blocks, like a router's queue.
BUFFER_BYTES = 16 << 10
ROWS, ROW_BYTES = 4_000, 3_000


class Line(threading.Thread):
    """A rate-limited TCP proxy in front of a node."""

    def __init__(self, mbit: float) -> None:
        super().__init__(daemon=True)
        self.bytes_per_s = mbit * 125_000
        self.listener = narrow()
        self.listener.bind(("127.0.0.1", 0))
        self.listener.listen()
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.port = 0

    def run(self) -> None:
        while True:
            outer, inner = self.listener.accept()[0], narrow()
            if inner.connect_ex(("127.0.0.1", self.port)) != 0:
                outer.close()
                continue
            for ends in ((outer, inner), (inner, outer)):
                threading.Thread(target=self.carry, args=ends, daemon=True).start()

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        free_at = 0.0
        try:
            while packet := source.recv(PACKET_BYTES):
                # Compensate for oversleeping.
                free_at = max(free_at, time.monotonic() - 0.002) + len(packet) / self.bytes_per_s
                time.sleep(max(0.0, free_at - time.monotonic()))
                sink.sendall(packet)
            sink.shutdown(socket.SHUT_RDWR)
        except OSError:
            sink.close()


class Node(quorate_harness.Node):
    """A node behind a rate-limited proxy."""

    def __init__(self, binary: str, data: Path, mbit: float) -> None:
        line = Line(mbit)
        super().__init__(binary, data, "--advertise", line.address)
        self.start()
        line.port = int(self.address.rpartition(":")[2])
        line.start()
        self.control = socket.socket(socket.AF_UNIX)
        self.control.connect(str(data / "control.sock"))
        self.answers = self.control.makefile()

    def commits(self) -> float:
        """Retries a registry write until it succeeds, and returns the elapsed milliseconds."""
        started = time.monotonic()
        put: dict[str, Any] = {"key": "k", "value": "v" * 100, "lease": None, "given": {}}
        request = {"request": "cluster", "timeout_ms": 5000, "ask": {"put": put}}
        while True:
            self.control.sendall(json.dumps(request).encode() + b"\n")
            replies = [json.loads(self.answers.readline())["reply"]]
            while replies[-1] not in ("end", "failure"):
                replies.append(json.loads(self.answers.readline())["reply"])
            if replies[-1] == "end":
                return (time.monotonic() - started) * 1000

    def imports(self, name: str) -> None:
        """Imports incompressible rows."""
        rng, file = random.Random(name), self.data.with_suffix(".jsonl")
        values = (base64.b64encode(rng.randbytes(ROW_BYTES)).decode() for _ in range(ROWS))
        file.write_text("".join(json.dumps({"key": f"{name}/{n}", "value": it}) + "\n" for n, it in enumerate(values)))
        self.run("import", str(file))


def narrow() -> socket.socket:
    end = socket.socket()
    end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return end


def commits_while(node: Node, continues: Callable[[], bool]) -> tuple[float, float]:
    """Returns the median and maximum wait of a client that arrives at a random moment."""
    waits = []
    while continues():
        waits.append(node.commits())
        time.sleep(0.005)
    # Weight each wait by its duration, to correct for coordinated omission.
    return statistics.median(wait for wait in waits for _ in range(round(wait + 5))), max(waits)


def measure(nodes: list[Node]) -> dict[str, float]:
    first, *others = nodes
    for other in others:
        other.join(first)
        other.run("sync")
    first.run("cluster", "init")
    for other in others:
        first.run("cluster", "add", other.id)
    deadline = time.monotonic() + 3
    idle = commits_while(first, lambda: time.monotonic() < deadline)
    epoch = first.json("cluster", "status")["epoch"]
    started = time.monotonic()

    def until_all_have_it() -> None:
        first.imports("one")
        digest = first.json("status")["digest"]
        while any(other.json("status")["digest"] != digest for other in others):
            time.sleep(0.1)

    transfer = threading.Thread(target=until_all_have_it)
    transfer.start()
    busy = commits_while(first, transfer.is_alive)
    took, after = time.monotonic() - started, first.json("cluster", "status")
    next(node for node in nodes if node.id != after["leader"]).imports("other")
    time.sleep(2)
    leads = until("there is a leader", lambda: first.json("cluster", "status")["leader"])
    leader, writer, _ = sorted(nodes, key=lambda node: node.id != leads)
    leader.kill()
    return {
        "a commit, p50, ms": idle[0],
        "a commit, longest, ms": idle[1],
        "beside the transfer, p50, ms": busy[0],
        "beside the transfer, longest, ms": busy[1],
        "elections that it caused": after["epoch"] - epoch,
        "import and transfer, s": took,
        "from the leader's death beside a transfer to a commit, ms": writer.commits(),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mbit", type=float, default=20)
    parser.add_argument("binaries", nargs="+")
    args = parser.parse_args()
    results: dict[str, list[dict[str, float]]] = {binary: [] for binary in args.binaries}
    for binary in args.binaries * args.rounds:
        with tempfile.TemporaryDirectory() as folder:
            nodes = [Node(binary, Path(folder, name), args.mbit) for name in "abc"]
            try:
                results[binary].append(measure(nodes))
            finally:
                for node in nodes:
                    node.kill()
    print("| |", " | ".join(Path(binary).name for binary in results), "|")
    print("|---" * (len(results) + 1) + "|")
    for what in results[args.binaries[0]][0]:
        medians = (statistics.median(one[what] for one in rounds) for rounds in results.values())
        print(f"| {what} |", " | ".join(f"{median:.1f}" for median in medians), "|")


if __name__ == "__main__":
    main()
