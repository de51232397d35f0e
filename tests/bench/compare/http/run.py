#!/usr/bin/env python3
"""One node of Quorate and one of etcd, over HTTP, from the same load generator: requests a second and their latency.

    tests/bench/compare/http/run.py [--seconds N]

Both write to this disk before they answer. Needs `wrk` and `etcd`, which Debian has (`wrk`, `etcd-server`). Each count
of clients is measured many times in turns, for a second each, and the median counts: now and then any disk takes tens of
milliseconds, which would decide the 99th percentile of one long run.
"""

import argparse
import base64
import json
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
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


def script(whom: str, method: str, token: str) -> str:
    """Returns a `wrk` script that reads or writes all keys."""
    if whom == "etcd":
        keys = [encoded(key) for key in KEYS]
        does, rest = ("put", f',"value":"{encoded(VALUE)}"') if method == "PUT" else ("range", "")
        # In its long brackets Lua takes quotes as they are.
        request = f'"POST", "/v3/kv/{does}", nil, ([[{{"key":"%s"{rest}}}]]):format(key)'
    else:
        keys = KEYS
        place = "registry" if whom == "registry" else "stores/main"
        allowed = f'{{ ["Authorization"] = "Bearer {token}" }}'
        request = f'"{method}", "/v1/{place}/keys/" .. key, {allowed}' + (f', "{VALUE}"' if method == "PUT" else "")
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
    said = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    assert "Non-2xx" not in said and "Socket errors" not in said, said
    rate, p99 = re.search(r"Requests/sec:\s+([0-9.]+)", said), re.search(r"\n\s+99%\s+([0-9.]+[a-z]+)", said)
    assert rate is not None and p99 is not None, said
    return Load(float(rate[1]), milliseconds(p99[1]))


def answers(address: str, path: str) -> None:
    """Waits until the server at `address` responds."""
    for _ in range(600):
        try:
            with urllib.request.urlopen(f"http://{address}{path}", timeout=1):
                return
        except OSError:
            time.sleep(0.1)
    sys.exit(f"{address} does not answer")


def main() -> None:
    """Measures both, and prints a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=1, help="how long each run takes (default: %(default)s)")
    options = parser.parse_args()
    if missing := [tool for tool in ("wrk", "etcd") if not shutil.which(tool)]:
        sys.exit(f"missing: {', '.join(missing)}")
    subprocess.run(["cargo", "build", "--quiet", "--release", "-p", "quorate"], check=True, cwd=ROOT)
    target = json.loads(
        subprocess.run(
            ["cargo", "metadata", "--format-version=1", "--no-deps"], check=True, cwd=ROOT, capture_output=True
        ).stdout
    )["target_directory"]
    quorate = Path(target) / "release/quorate"
    with tempfile.TemporaryDirectory(dir=target) as folder:
        home = Path(folder)
        data: list[str | Path] = ["--data", home / "quorate"]
        up = [quorate, *data, "--json", "up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
        node = subprocess.Popen(up, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        assert node.stdout is not None
        ours = json.loads(node.stdout.readline())["http"]
        theirs = "127.0.0.1:14479"
        peer = "http://127.0.0.1:14478"
        flags: list[str | Path] = [
            "--data-dir",
            home / "etcd",
            "--log-level",
            "error",
            "--initial-cluster",
            f"default={peer}",
        ]
        flags += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        flags += ["--listen-client-urls", f"http://{theirs}", "--advertise-client-urls", f"http://{theirs}"]
        etcd = subprocess.Popen(["etcd", *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            subprocess.run([quorate, *data, "cluster", "init"], check=True, stdout=subprocess.DEVNULL)
            token = subprocess.run(
                [quorate, *data, "token", "create", "load"], check=True, capture_output=True, text=True
            ).stdout.strip()
            answers(theirs, "/health")
            scripts = {}
            for whom in ("registry", "store", "etcd"):
                for method in ("PUT", "GET"):
                    scripts[whom, method] = home / f"{whom}-{method}.lua"
                    scripts[whom, method].write_text(script(whom, method, token))
            print("| clients | request | registry | store | etcd | registry to etcd |\n|---|---|---|---|---|---|")
            for clients in CLIENTS:
                for method in ("PUT", "GET"):
                    runs: dict[str, list[Load]] = {"registry": [], "store": [], "etcd": []}
                    for _ in range(ROUNDS):
                        for whom, seen in runs.items():
                            address = theirs if whom == "etcd" else ours
                            seen.append(load(scripts[whom, method], address, clients, options.seconds))
                    rates = {whom: statistics.median(one.rate for one in seen) for whom, seen in runs.items()}
                    p99s = {whom: statistics.median(one.p99_ms for one in seen) for whom, seen in runs.items()}
                    cells = (f"{rates[whom]:,.0f}/s, p99 {p99s[whom]:.2f} ms" for whom in runs)
                    ratio = rates["registry"] / rates["etcd"]
                    print(f"| {clients} | {method} | {' | '.join(cells)} | {ratio:.2f} |", flush=True)
        finally:
            for process in (node, etcd):
                process.terminate()
                process.wait()


if __name__ == "__main__":
    main()
