"""Measures how long a service registration or removal takes to reach every node, for each discovery interface.

`targets.py` runs this module for `--only services`. The time includes the request that makes the change.
"""

import http.client
import json
import socket
import struct
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

from client import request
from measurement import Row, Rows, Settings, percentile, spread
from quorate_harness import Failure, until
from quorate_harness.cluster import HTTP, Cluster
from quorate_harness.machines import lan

HERE, DNS, CONSUL = "127.0.0.1", 4453, 8500
# One instance is permanent, and the other is added and removed. Neither receives connections.
STAYING, CHANGING = "10.77.0.201", "10.77.0.202"
CHANGES = 40
# Polling interval in seconds, for interfaces without blocking queries.
POLL_INTERVAL_S = 0.002

# Returns whether a machine lists the changing instance. Runs in that machine's network namespace.
Way = Callable[[Cluster, int], bool]


def by_dns(_cluster: Cluster, _machine: int) -> bool:
    question = b"\x03web\x07service\x07quorate\x00" + struct.pack("!HH", 1, 1)
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.settimeout(3)
        try:
            server.sendto(struct.pack("!6H", 1, 0, 1, 0, 0, 0) + question, (HERE, DNS))
            answer = server.recv(4096)
        except OSError as error:
            raise Failure(f"DNS: {error!r}") from error
    return shows(answer, socket.inet_aton)


def by_file(cluster: Cluster, machine: int) -> bool:
    return shows((cluster.data(machine) / "services.json").read_bytes())


def by_http(cluster: Cluster, machine: int) -> bool:
    headers = cluster.headers(machine)
    return shows(request("GET", "/v1/services/prometheus", None, headers, host=HERE, port=HTTP).encode())


def shows(answer: bytes, written: Callable[[str], bytes] = str.encode) -> bool:
    """Returns whether a response lists the changing instance. Fails if the permanent instance is missing."""
    if written(STAYING) not in answer:
        raise Failure(f"a response is missing the permanent instance: {answer[:300]!r}")
    return written(CHANGING) in answer


def polling(way: Way, cluster: Cluster, machine: int, wanted: bool) -> float:
    with cluster.lan.inside(machine):
        until(
            f"machine {machine} shows the change",
            lambda: way(cluster, machine) == wanted,
            10,
            interval_s=POLL_INTERVAL_S,
        )
    return time.monotonic()


def blocking(cluster: Cluster, machine: int, wanted: bool) -> float:
    """Waits with Consul blocking queries, as Prometheus does: each request carries the previous response's index."""
    index = "0"
    with cluster.lan.inside(machine), closing(http.client.HTTPConnection(HERE, CONSUL, timeout=15)) as consul:
        for _ in range(5):
            consul.request("GET", f"/v1/health/service/web?index={index}&wait=10s", headers=cluster.headers(machine))
            response = consul.getresponse()
            if shows(response.read()) == wanted:
                return time.monotonic()
            index = response.headers["X-Consul-Index"]
    raise Failure(f"machine {machine} does not show the change by Consul's path, or does not hold requests")


WAYS: dict[str, Callable[[Cluster, int, bool], float]] = {
    "DNS": partial(polling, by_dns),
    "Consul's blocking path": blocking,
    "`file_sd`": partial(polling, by_file),
    "`http_sd`, asked all the time": partial(polling, by_http),
}


def change(cluster: Cluster, machine: int, address: str, there: bool) -> None:
    body = json.dumps({"address": address, "port": 8080, "ttl": "5m"}) if there else None
    with cluster.lan.inside(machine):
        path = f"/v1/services/web/instances/web-{address.rpartition('.')[2]}"
        request("PUT" if there else "DELETE", path, body, cluster.headers(machine), host=HERE, port=HTTP)


def everywhere(cluster: Cluster) -> bool:
    """Returns whether all nodes list the permanent instance."""
    with suppress(Failure, FileNotFoundError):
        return not any(by_file(cluster, machine) for machine in cluster.lan.machines)
    return False


def services(settings: Settings) -> Rows:
    with lan("services") as machines, ThreadPoolExecutor(len(machines.machines)) as threads:
        options = ["--dns", f"{HERE}:{DNS}", "--consul", f"{HERE}:{CONSUL}", "--file-sd", "{data}/services.json"]
        cluster = Cluster(machines, settings.binary, options)
        change(cluster, 1, STAYING, there=True)
        until("all nodes know the service", lambda: everywhere(cluster))
        for name, way in WAYS.items():
            took = []
            for turn in range(CHANGES):
                there = turn % 2 == 0
                seen = [threads.submit(way, cluster, machine, there) for machine in machines.machines]
                # Let all observers start polling or blocking.
                time.sleep(0.1)
                started = time.monotonic()
                change(cluster, machines.machines[turn // 2 % len(machines.machines)], CHANGING, there)
                took.append(max(at.result() for at in seen) - started)
            what = f"a service's change until all three nodes show it, by {name}"
            yield Row(what, spread(took), "100 ms", percentile(took, 99) <= 0.1)
