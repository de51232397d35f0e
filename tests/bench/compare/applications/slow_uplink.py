#!/usr/bin/env python3
"""Checks that a primary keeps its lease while a large commit fills its slow uplink.

    cargo xtask python tests/bench/compare/applications/slow_uplink.py BINARY [--rounds N]

Two replicas compete for the link, so TCP leaves one connection very little of it. That connection may also carry the
lease's renewals. Needs root, `ip` and `tc`.
"""

import argparse
from pathlib import Path

from measurement import WORKLOAD, get, make_database
from quorate_harness import Failure, must, require, until
from quorate_harness.cluster import NAME, Cluster, singleton
from quorate_harness.machines import lan, prepare

# Another machine is the cluster's leader, so renewals cross the link.
PRIMARY = 3
MEGABYTES = 8
BUCKET = "root tbf rate 5mbit burst 32k latency 50ms"


def commit_over_slow_link(binary: Path, name: str) -> None:
    with lan(name) as machines:
        cluster = Cluster(machines, binary)
        make_database(cluster.database(1), MEGABYTES)
        cluster.apply([*WORKLOAD, "serve", "FULL"], singleton(ttl=5))
        cluster.settled()
        cluster.run(1, "app", "move", NAME, cluster.ids[PRIMARY])
        until("the program has moved", lambda: cluster.settled() == PRIMARY)
        with machines.inside(PRIMARY):
            must("tc", "qdisc", "add", "dev", "eth0", *BUCKET.split())
        # Rewrites every row.
        get(PRIMARY, f"/scatter/{MEGABYTES * 1000}", timeout_s=120)
        if cluster.settled(timeout_s=120) != PRIMARY:
            raise Failure("the program has failed over")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--rounds", type=int, default=3, metavar="N")
    options = parser.parse_args()
    require("tc", "Debian's iproute2")
    prepare()
    for number in range(options.rounds):
        commit_over_slow_link(options.binary.resolve(), f"uplink-{number}")
        print(f"round {number + 1}: the commit succeeded", flush=True)


if __name__ == "__main__":
    main()
