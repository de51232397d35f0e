#!/usr/bin/env python3
"""Counts the instructions that one node executes for a registry write and read over HTTP, under callgrind.

cargo xtask python tests/e2e/traces/instructions.py BINARY [BINARY_WITHOUT_TRACING]
"""

import http.client
import re
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from quorate_harness import run
from trace_nodes import ENVIRONMENT, Node, collector

PAIRS = 1500


def request(connection: http.client.HTTPConnection, pairs: int) -> None:
    for method, body in [("PUT", b"x" * 100), ("GET", None)] * pairs:
        connection.request(method, "/v1/registry/keys/k", body)
        response = connection.getresponse()
        content = response.read()
        assert response.status < 300, content


def count(binary: str, variables: dict[str, str]) -> int:
    with TemporaryDirectory() as directory:
        tool = ["valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={directory}/out"]
        with Node(binary, Path(directory, "node")).start(wrapper=tool, env=ENVIRONMENT | variables) as node:
            connection = node.connect()
            node.run("cluster", "init")
            time.sleep(1)
            request(connection, 50)
            run("callgrind_control", "-i", "on", node.process.pid)
            request(connection, PAIRS)
            time.sleep(0.4)
            run("callgrind_control", "-d", node.process.pid)
            time.sleep(0.5)
            node.kill()
        return int(re.findall(r"totals: (\d+)", Path(directory, "out.1").read_text())[0]) // PAIRS


with collector(lambda *_: None) as url:
    sampled = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": url,
        "OTEL_TRACES_SAMPLER": "parentbased_traceidratio",
        "OTEL_TRACES_SAMPLER_ARG": "0.01",
    }
    print("off", count(sys.argv[1], {}), flush=True)
    print("1 % sampled", count(sys.argv[1], sampled), flush=True)
    for earlier in sys.argv[2:]:
        print("before", count(earlier, {}))
