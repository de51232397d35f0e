#!/usr/bin/env python3
"""Measures the cost of tracing: the CPU time that three nodes spend on a request over HTTP.

    cargo xtask python tests/e2e/traces/overhead.py BINARY [--before BINARY] [--rounds N] [--requests N] [--restarts N]

One cluster runs for each variant, and the variants take turns in short rounds, so that a change in the machine's load
affects all alike. `off again` differs from `off` only by noise. `--before` adds a binary without tracing. Requests go
to a follower. When the nodes saturate their processors, throughput is inversely proportional to this time. Linux only.
"""

import argparse
import ctypes
import random
import statistics
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from quorate_harness import CommandError, retry
from trace_nodes import Node, cluster, collector

CLIENTS = 16
WORKLOADS = {
    "registry write": ("PUT", "/v1/registry/keys/"),
    "registry read": ("GET", "/v1/registry/keys/"),
    "store write": ("PUT", "/v1/stores/main/keys/"),
}


def cpu_seconds(node: Node) -> float:
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(node.process.pid, ctypes.byref(clock)):
        raise RuntimeError("the node has stopped")
    return time.clock_gettime(clock.value)


def measure(nodes: list[Node], workload: str, requests: int) -> float:
    """Returns the CPU time of all nodes per request, in microseconds."""
    method, route = WORKLOADS[workload]

    def client(index: int) -> None:
        connection = nodes[1].connect()
        for _ in range(requests // CLIENTS):
            connection.request(method, f"{route}key-{index}", b"x" * 100 if method == "PUT" else None)
            response = connection.getresponse()
            content = response.read()
            assert response.status < 300, content
        connection.close()

    before = sum(map(cpu_seconds, nodes))
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))
    # The other nodes finish replicating, and the exporter sends what the round has queued.
    time.sleep(0.15)
    return (sum(map(cpu_seconds, nodes)) - before) * 1e6 / (requests // CLIENTS * CLIENTS)


def measure_undisturbed(name: str, nodes: list[Node], workload: str, requests: int) -> float:
    """Repeats a round in which the cluster lost its leader, as happens on an overloaded machine."""

    def attempt() -> float:
        try:
            result = measure(nodes, workload, requests)
            assert nodes[0].json("cluster", "status")["role"] == "leader", "the leader has changed"
        except (AssertionError, CommandError) as error:
            print(f"repeating a round of `{name}`: {str(error)[:100]}", file=sys.stderr)
            nodes[0].retry("cluster", "transfer-leader", nodes[0].id)
            raise
        return result

    return retry(attempt)


def report(samples: dict[tuple[str, str], list[float]]) -> None:
    print(f"{'':<16}{'':<16}{'CPU µs':>8}   change from `off`, with its 95 % interval")
    for (workload, variant), times in sorted(samples.items()):
        changes = [100 * (its / off - 1) for its, off in zip(times, samples[workload, "off"], strict=True)]
        medians = sorted(statistics.median(random.choices(changes, k=len(changes))) for _ in range(1000))
        change = f"{statistics.median(changes):+.1f} % ({medians[25]:+.1f} to {medians[974]:+.1f})"
        print(f"{workload:<16}{variant:<16}{statistics.median(times):8.0f}   {change if variant != 'off' else ''}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--before")
    parser.add_argument("--rounds", type=int, default=10, help="rounds for each set of clusters")
    parser.add_argument("--requests", type=int, default=4000, help="requests per round")
    parser.add_argument("--restarts", type=int, default=3, help="sets of clusters")
    options = parser.parse_args()
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    with collector(lambda *_: None) as url:
        sampled = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": url,
            "OTEL_TRACES_SAMPLER": "parentbased_traceidratio",
            "OTEL_TRACES_SAMPLER_ARG": "0.01",
            # With the default of five seconds, most exports would fall between the rounds.
            "OTEL_BSP_SCHEDULE_DELAY": "150",
        }
        variants: dict[str, tuple[str, dict[str, str]]] = {
            "off": (options.binary, {}),
            "off again": (options.binary, {}),
            "1 % sampled": (options.binary, sampled),
        }
        if options.before:
            variants["before"] = options.before, {}
        for _ in range(options.restarts):
            with ExitStack() as running:
                clusters = {name: running.enter_context(cluster(*[member] * 3)) for name, member in variants.items()}
                for workload in WORKLOADS:
                    for name, nodes in clusters.items():
                        measure_undisturbed(name, nodes, workload, options.requests // 4)
                    for _ in range(options.rounds):
                        for name, nodes in random.sample(list(clusters.items()), len(clusters)):
                            samples[workload, name].append(measure_undisturbed(name, nodes, workload, options.requests))
                status = clusters["1 % sampled"][1].json("status")["traces"]
                assert status["exported"] > 0 and status["dropped"] == 0, status
    report(samples)


if __name__ == "__main__":
    main()
