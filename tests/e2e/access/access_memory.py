"""Sends the largest requests to each listener of a node that has 512 MiB, with and without a token.

The node must keep answering its probe and its control socket.
"""

import argparse
import json
import re
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from itertools import cycle, islice, product
from pathlib import Path

from access_site import Guarded, Request, b64

CAP_BYTES = 512 << 20
CLIENTS = 48
# Far above what an idle machine needs, and below the time after which Kubernetes restarts a pod.
PROBE_LIMIT_S = 10
VALUE = b"v" * 1_000_000


def grpc(method: str, message: bytes) -> Request:
    frame = b"\0" + len(message).to_bytes(4, "big") + message
    return Request("etcd", "POST", f"/etcdserverpb.{method}", frame, "application/grpc")


def as_json(listener: str, path: str, body: object) -> Request:
    return Request(listener, "POST", path, json.dumps(body, separators=(",", ":")).encode())


PUT = Request("http", "PUT", "/v1/registry/keys/big/0", VALUE)
REQUESTS = {
    # Without other requests between them, writes are faster than the log's compaction.
    "writes": [PUT],
    "http": [
        PUT,
        Request("http", "GET", "/v1/registry/keys?prefix=big/"),
        as_json("http", "/v1/registry/range", {"select": {"keys": {"prefix": "big/"}}}),
        as_json("http", "/v1/registry/txn", {"then": [{"get": {"key": "a"}}] * 50_000}),
        as_json("http", "/v1/registry/txn", {"then": [{"get": {"key": "big/0"}}] * 64}),
        Request("http", "POST", "/v1/stores/main/batch", b"[" + b"{}," * 5_000_000 + b"{}]"),
    ],
    "etcd": [
        grpc("KV/Txn", b"\x12\x00" * 1_000_000),
        grpc("Watch/Watch", b"\x0a\x00" * 1_000_000),
        as_json("etcd", "/v3/kv/txn", {"success": [{}] * 600_000}),
        as_json("etcd", "/v3/kv/txn", {"success": [{"request_range": {"key": b64("big/0")}}] * 128}),
        as_json("etcd", "/v3/kv/put", {"key": b64("big/0"), "value": b64(VALUE)}),
        as_json("etcd", "/v3/kv/range", {"key": b64("big/"), "range_end": b64("big0")}),
    ],
    "consul": [
        Request("consul", "GET", "/v1/catalog/services", VALUE * 16),
        Request("consul", "GET", "/v1/catalog/service/a?filter=" + "(" * 60_000),
    ],
}


def flood(node: Guarded, requests: list[tuple[Request, str]], first: int, end: float) -> Counter[str]:
    outcomes = Counter[str]()
    for request, token in islice(cycle(requests), first, None):
        if time.monotonic() > end:
            break
        try:
            connection = node.connect(request, token)
            response = connection.getresponse()
            while "Watch" not in request.path and response.read(1 << 20):
                pass
            connection.close()
            outcomes[str(response.status)] += 1
        except (OSError, HTTPException):
            # A refusal closes the connection while the body is still being sent.
            outcomes["closed"] += 1
    return outcomes


def slowest_probe(node: Guarded, end: float) -> float:
    slowest = 0.0
    while time.monotonic() < end:
        began = time.monotonic()
        assert node.ask(Request("http", "GET", "/livez"), "")[0] == 200
        node.run("cluster", "status")
        slowest = max(slowest, time.monotonic() - began)
        time.sleep(0.5)
    return slowest


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--seconds", type=int, default=60, help="for each group of requests")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as root, Guarded(options.binary.resolve(), Path(root) / "node") as node:
        node.open(wrapper=["prlimit", f"--data={CAP_BYTES}"])
        node.retry("reg", "limits", "--history-size", "16MiB")
        token = node.text("token", "create", "client")
        for n in range(24):
            assert node.ask(Request("http", "PUT", f"/v1/registry/keys/big/{n}", VALUE), token)[0] == 200
        for group, largest in REQUESTS.items():
            requests = list(product(largest, ["", token]))
            end = time.monotonic() + options.seconds
            with ThreadPoolExecutor(CLIENTS) as pool:
                clients = [pool.submit(flood, node, requests, first, end) for first in range(CLIENTS)]
                slowest = slowest_probe(node, end)
            outcomes = sum((client.result() for client in clients), Counter[str]())
            peak = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[0]
            print(f"{group}: peak {int(peak) >> 10} MiB, slowest probe {slowest:.1f} s, {dict(outcomes)}")
            assert slowest < PROBE_LIMIT_S
        assert node.ask(Request("http", "GET", "/v1/registry/keys/big/23"), token)[0] == 200
    return 0


if __name__ == "__main__":
    sys.exit(main())
