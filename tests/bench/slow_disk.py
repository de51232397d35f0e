#!/usr/bin/env python3
"""Measures an SQLite commit with two copies beside a local commit, on slow disks and a network with latency.

    cargo xtask python tests/bench/slow_disk.py BINARY [--fsync-ms 2] [--round-trip-ms 0.5] [--turns N]

Each of the two nodes has a disk of its own, and so has the program without Quorate. The two programs take turns. The
delays are calibrated, and reported as measured. Linux only; needs root, FUSE, loop devices and mkfs.ext4.
"""

import argparse
import os
import socket
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from delayed_disk import PROBES, delayed_disk, fsync_seconds
from quorate_harness import Failure, Node, Proxy, form_cluster, free_port, report, require
from sqlite_cost import ask, start_programs

PAGE = bytes(4096)


def round_trip_seconds(proxy: Proxy) -> float:
    """Returns the median time to send a page through the proxy and get a byte back."""
    took = []
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(("127.0.0.1", proxy.forward(server.getsockname()[1]))) as near,
        server.accept()[0] as far,
    ):
        for _ in range(PROBES):
            started = time.perf_counter()
            near.sendall(PAGE)
            far.recv(len(PAGE), socket.MSG_WAITALL)
            far.sendall(b"\0")
            near.recv(1)
            took.append(time.perf_counter() - started)
    return statistics.median(took)


def calibrated_proxy(round_trip_s: float) -> Proxy:
    """Returns a proxy whose own time counts towards the round trip."""
    proxy = Proxy()
    for _ in range(3):
        proxy.one_way_s = max(0, proxy.one_way_s + (round_trip_s - round_trip_seconds(proxy)) / 2)
    return proxy


def node_behind(proxy: Proxy, binary: Path, data: Path) -> Node:
    port = free_port()
    advertised = f"127.0.0.1:{proxy.forward(port)}"
    return Node(binary, data, "--apps", "--advertise", advertised, listen=f"127.0.0.1:{port}", http="off")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--fsync-ms", type=float, default=2, metavar="MS")
    parser.add_argument("--round-trip-ms", type=float, default=0.5, metavar="MS", help="between the nodes")
    parser.add_argument("--turns", type=int, default=20, metavar="N", help="of 50 commits each (default: 20)")
    options = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("only root may mount the disks")
    require("mkfs.ext4", "Debian's e2fsprogs")
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        disks = [stack.enter_context(delayed_disk(home / name, options.fsync_ms / 1000)) for name in "abc"]
        proxy = calibrated_proxy(options.round_trip_ms / 1000)
        for disk, owner in zip(disks, ("first node", "second node", "SQLite alone"), strict=True):
            report("fsync", owner, fsync_seconds(disk) * 1000, "ms")
        report("round trip", "proxy", round_trip_seconds(proxy) * 1000, "ms")
        nodes = [node_behind(proxy, options.binary.resolve(), disk / "node") for disk in disks[:2]]
        form_cluster([stack.enter_context(node).start() for node in nodes])
        alone, replicated = start_programs(stack, home, nodes[0], disks[2] / "alone.db")
        local: list[float] = []
        copied: list[float] = []
        bytes_before = proxy.forwarded_bytes
        for _ in range(options.turns):
            local += ask(alone, "commit FULL")
            copied += ask(replicated, "commit FULL")
        if proxy.forwarded_bytes - bytes_before < len(copied) * len(PAGE):
            raise Failure("the commits did not pass through the proxy")
    report("commit, median", "SQLite alone", statistics.median(local) * 1000, "ms")
    report("commit, median", "Quorate", statistics.median(copied) * 1000, "ms")
    report("ratio to a local commit", "Quorate", statistics.median(copied) / statistics.median(local), "")


if __name__ == "__main__":
    main()
