#!/usr/bin/env python3
"""Measures three members of Quorate and of etcd 3.5 under the load of a Kubernetes cluster. Linux only.

    cargo build --profile dist -p quorate -p quorate-kubernetes-load
    cargo xtask python tests/bench/kubernetes_load.py target/dist/quorate [OPTION...]

Both get the same flags, and sync every write. `kubernetes/src/main.rs` describes the load. Data goes under TMPDIR.
"""

import argparse
import json
import subprocess
import tempfile
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from quorate_harness import Etcd, record, require, until

# The name and the unit of each result.
COLUMNS = {
    "writes": ("writes", ""),
    "per_cpu_s": ("writes per CPU second", "1/s"),
    "memory_mb": ("memory of the largest member", "MB"),
    "p99_ms": ("latency, p99", "ms"),
    "max_ms": ("latency, longest", "ms"),
    "failures": ("failures", ""),
    "elections": ("elections", ""),
    "events": ("events", ""),
}


def term(member: Etcd) -> int:
    with urllib.request.urlopen(f"{member.url}/v3/kv/range", b'{"key": "YQ=="}', timeout=30) as response:
        return int(json.load(response)["header"]["raft_term"])


def measure(binary: Path, server: str, nodes: int, seconds: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as root, ExitStack() as stack:
        if server == "quorate":
            server = f"{root}/etcd"
            Path(server).symlink_to(binary)
        members = [Etcd(Path(root, f"member{number}"), server) for number in range(3)]
        for member in members:
            stack.callback(member.start(f"--quota-backend-bytes={16 << 30}", members=members).kill)
        until("all members serve", lambda: all(map(term, members)), tolerate=(OSError,))
        addresses = [f"127.0.0.1:{member.port}" for member in members]
        command = [str(binary.with_name("kubernetes-load")), str(nodes), str(seconds), *addresses]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as load:
            assert load.stdout and load.stdout.readline() == "loaded\n", "the objects were not stored"
            first_term = term(members[0])
            before = sum(member.cpu_seconds() for member in members)
            results: dict[str, float] = json.loads(load.stdout.readline())
        results["per_cpu_s"] = results["writes"] / (sum(member.cpu_seconds() for member in members) - before)
        results["memory_mb"] = max(member.memory() for member in members) / 1e6
        results["elections"] = term(members[0]) - first_term
        return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--nodes", type=int, nargs="+", default=[5000], help="each has 30 pods")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--servers", nargs="+", default=["quorate", "etcd"])
    options = parser.parse_args()
    require(str(options.binary.resolve().with_name("kubernetes-load")), "it as `--help` shows")
    for server in set(options.servers) - {"quorate"}:
        require(server, "etcd 3.5, for example with `cargo xtask tools etcd`")
    print(f"{'nodes':>6} {'server':8}", *(f"{name:>10}" for name in COLUMNS))
    for nodes in options.nodes:
        for server in options.servers:
            results = measure(options.binary.resolve(), server, nodes, options.seconds)
            print(f"{nodes:6} {server:8}", *(f"{results[name]:10.0f}" for name in COLUMNS), flush=True)
            system = "Quorate" if server == "quorate" else server
            for column, (name, unit) in COLUMNS.items():
                record(f"{nodes} nodes: {name}", system, results[column], unit)


if __name__ == "__main__":
    main()
