#!/usr/bin/env python3
"""One node of Quorate and one of etcd, over HTTP, from the same load generator: requests a second and their latency.

    cargo xtask python tests/bench/compare/http/run.py [--seconds N]

Both write to this disk before they answer. Needs `wrk` and `etcd`, which Debian has (`wrk`, `etcd-server`). Each count
of clients is measured many times in turns, for a second each, and the median counts: now and then any disk takes tens of
milliseconds, which would decide the 99th percentile of one long run.
"""

import argparse
import base64
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from quorate_harness import ROOT, TARGET, Etcd, Node, until

CLIENTS = (1, 16, 256)
ROUNDS = 9
KEYS = [f"key{n:03}" for n in range(1_000)]
VALUE = "x" * 100
# What `wrk` runs: requests are made before the first one leaves, and every client begins at another key.
SCRIPT = """
local ready, at = {}, 0
function init()
    for n, key in ipairs({ %s }) do ready[n] = wrk.format(%s) end
    math.randomseed(os.time())
    at = math.random(0, #ready - 1)
end
function request()
    at = (at + 7919) %% #ready
    return ready[at + 1]
end
"""


@dataclass
class Load:
    """What one run has shown."""

    rate: float
    p99_ms: float


def encoded(text: str) -> str:
    """Encodes a key or value in base64 for etcd's gateway."""
    return base64.b64encode(text.encode()).decode()


def script(system: str, method: str, token: str) -> str:
    """Returns a `wrk` script that reads or writes all keys."""
    if system == "etcd":
        keys = [encoded(key) for key in KEYS]
        call, rest = ("put", f',"value":"{encoded(VALUE)}"') if method == "PUT" else ("range", "")
        # In its long brackets Lua takes quotes as they are.
        request = f'"POST", "/v3/kv/{call}", nil, ([[{{"key":"%s"{rest}}}]]):format(key)'
    else:
        keys = KEYS
        route = "registry" if system == "registry" else "stores/main"
        headers = f'{{ ["Authorization"] = "Bearer {token}" }}'
        request = f'"{method}", "/v1/{route}/keys/" .. key, {headers}' + (f', "{VALUE}"' if method == "PUT" else "")
    return SCRIPT % (", ".join(f'"{key}"' for key in keys), request)


def milliseconds(text: str) -> float:
    """Parses a duration printed by `wrk`."""
    units = {"us": 0.001, "ms": 1.0, "s": 1000.0, "m": 60_000.0}
    found = re.fullmatch(r"([0-9.]+)([a-z]+)", text)
    assert found is not None, text
    return float(found[1]) * units[found[2]]


def load(script: Path, address: str, clients: int, seconds: int) -> Load:
    """Runs `clients` concurrent clients, each with one request in flight."""
    threads = min(clients, 2)
    command: list[str | Path] = ["wrk", f"-t{threads}", f"-c{clients}", f"-d{seconds}s", "--latency", "-s", script]
    command.append(f"http://{address}")
    report = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    assert "Non-2xx" not in report and "Socket errors" not in report, report
    rate, p99 = re.search(r"Requests/sec:\s+([0-9.]+)", report), re.search(r"\n\s+99%\s+([0-9.]+[a-z]+)", report)
    assert rate is not None and p99 is not None, report
    return Load(float(rate[1]), milliseconds(p99[1]))


def is_healthy(etcd: Etcd) -> bool:
    with urllib.request.urlopen(f"{etcd.url}/health", timeout=1):
        return True


def main() -> None:
    """Measures both, and prints a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=1, help="how long each run takes (default: %(default)s)")
    options = parser.parse_args()
    if missing := [tool for tool in ("wrk", "etcd") if not shutil.which(tool)]:
        sys.exit(f"missing: {', '.join(missing)}")
    subprocess.run(["cargo", "build", "--quiet", "--profile", "dist", "-p", "quorate"], check=True, cwd=ROOT)
    with tempfile.TemporaryDirectory(dir=TARGET) as folder, ExitStack() as stack:
        home = Path(folder)
        node = stack.enter_context(Node(TARGET / "dist/quorate", home / "quorate")).start()
        etcd = stack.enter_context(Etcd(home / "etcd")).start("--log-level=error")
        node.run("cluster", "init")
        token = node.text("token", "create", "load")
        until("etcd is healthy", lambda: is_healthy(etcd), tolerate=(OSError,))
        scripts = {}
        for system in ("registry", "store", "etcd"):
            for method in ("PUT", "GET"):
                scripts[system, method] = home / f"{system}-{method}.lua"
                scripts[system, method].write_text(script(system, method, token))
        print("| clients | request | registry | store | etcd | registry to etcd |\n|---|---|---|---|---|---|")
        for clients in CLIENTS:
            for method in ("PUT", "GET"):
                runs: dict[str, list[Load]] = {"registry": [], "store": [], "etcd": []}
                for _ in range(ROUNDS):
                    for system, seen in runs.items():
                        address = f"127.0.0.1:{etcd.port}" if system == "etcd" else node.http
                        seen.append(load(scripts[system, method], address, clients, options.seconds))
                rates = {system: statistics.median(one.rate for one in seen) for system, seen in runs.items()}
                p99s = {system: statistics.median(one.p99_ms for one in seen) for system, seen in runs.items()}
                cells = (f"{rates[system]:,.0f}/s, p99 {p99s[system]:.2f} ms" for system in runs)
                ratio = rates["registry"] / rates["etcd"]
                print(f"| {clients} | {method} | {' | '.join(cells)} | {ratio:.2f} |", flush=True)


if __name__ == "__main__":
    main()
