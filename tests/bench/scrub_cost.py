#!/usr/bin/env python3
"""Measures registry writes while the scrubber reads at its default rate, and with the scrubber off.

    cargo xtask python tests/bench/scrub_cost.py BINARY [--megabytes N] [--seconds N] [--rounds N]

Each run has a new cluster of one node, because several scrubbers on one disk would overstate the cost. The scrubber
is rarely at work by default, so here one pass follows another. Linux only; needs h2load.
"""

import argparse
import os
import statistics
import tempfile
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from etcd_grpc import QuorateServer, eventually, quorate, rate
from quorate_harness import Failure, free_address, report, require, until

SCRUBBING = "scrubber on"
IDLE = "scrubber off"
# The interval also bounds the delay of the first pass.
FLAGS = {SCRUBBING: ("--scrub-every", "1s"), IDLE: ("--scrub-rate", "off")}
# A pass has reached the stored value once it has read more than the node's other files hold.
STARTED_BYTES = 2_000_000


@dataclass(frozen=True)
class Run:
    writes_per_s: float
    p99_ms: float
    scrubbed_mb_per_s: float


def metric(address: str, name: str) -> float:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as response:
        lines = response.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def measure(mode: str, options: argparse.Namespace) -> Run:
    address = free_address()
    with tempfile.TemporaryDirectory() as home, QuorateServer(options.binary, Path(home, "node"), address) as node:
        node.start("--scrub-rate", "off")
        quorate(node, "cluster", "init")
        node.run("put", "ballast", "-", input=os.urandom(options.megabytes * 10**6))
        node.stop()
        os.sync()
        node.start(*FLAGS[mode])
        eventually(node.read)
        if mode == SCRUBBING:
            until("the scrubber reads", lambda: metric(address, "quorate_scrub_pass_bytes") > STARTED_BYTES)
        started = time.monotonic()
        before = metric(address, "quorate_scrub_bytes_total")
        writes_per_s, p99_ms = rate(node, "Put", options.clients, options.seconds)
        scrubbed = metric(address, "quorate_scrub_bytes_total") - before
        if (scrubbed > 0) != (mode == SCRUBBING):
            raise Failure(f"with the {mode}, it read {scrubbed:.0f} bytes")
        return Run(writes_per_s, p99_ms, scrubbed / 1e6 / (time.monotonic() - started))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="quorate")
    parser.add_argument("--megabytes", type=int, default=64, metavar="N", help="for the scrubber to read")
    parser.add_argument("--clients", type=int, default=16, metavar="N")
    parser.add_argument("--seconds", type=int, default=4, metavar="N", help="of each run")
    parser.add_argument("--rounds", type=int, default=6, metavar="N")
    options = parser.parse_args()
    if options.megabytes * 10**6 <= 2 * STARTED_BYTES:
        parser.error("the scrubber needs at least 5 MB to read")
    require("h2load", "Debian's nghttp2-client")
    runs: dict[str, list[Run]] = {mode: [] for mode in FLAGS}
    for turn in range(options.rounds):
        # The order alternates, so that a drift of the machine favours neither.
        for mode in sorted(FLAGS, reverse=turn % 2 == 1):
            runs[mode].append(measure(mode, options))
    for mode, results in runs.items():
        report("writes", mode, statistics.median(it.writes_per_s for it in results), "1/s")
        report("writes: p99", mode, statistics.median(it.p99_ms for it in results), "ms")
    report("scrubbed meanwhile", SCRUBBING, statistics.median(it.scrubbed_mb_per_s for it in runs[SCRUBBING]), "MB/s")
    ratios = [on.writes_per_s / off.writes_per_s for on, off in zip(runs[SCRUBBING], runs[IDLE], strict=True)]
    for title, pick in (("median", statistics.median), ("lowest", min), ("highest", max)):
        report(f"writes: {title} ratio to the scrubber off", SCRUBBING, pick(ratios), "")


if __name__ == "__main__":
    main()
