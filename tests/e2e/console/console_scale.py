"""Measures the console of a large cluster: how long each view takes to load, and what it costs the node.

    target/tools/playwright/bin/python tests/e2e/console/console_scale.py BINARY [--nodes 50] [--apps 200] [--keys N]

Use an optimised binary, and set PYTHONPATH to `tests/harness`. All nodes and the browser share the machine,
so the learners get the lowest priority during the measurement.
"""

import argparse
import base64
import http.client
import json
import os
import shutil
import statistics
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from console_site import Console, Site
from playwright.sync_api import Browser, sync_playwright
from quorate_harness import Node, free_address, report, until

VOTERS = 3
TIMEOUT_S = 600
TXN_KEYS = 128
# Every node stores every renewal, and here they all share one machine.
TTL = "5m"
LOADS = 3
WATCH_S = 15
VIEWS = ["overview", "apps", "apps/app0", "apps/app0/placement", "nodes", "nodes/n1", "services", "services/app0"]
VIEWS += ["registry", "registry?prefix=k/7/", "stores", "stores/large", "backups", "tokens", "audit"]


def key(number: int) -> str:
    return f"k/{number // 1000}/{number}"


def start_nodes(stack: ExitStack, binary: Path, home: Path, count: int, keys: int) -> dict[str, Node]:
    etcd = free_address()
    nodes: dict[str, Node] = {}
    for number in range(count):
        flags = ["--apps", *(["--etcd", etcd, "--etcd-auth", "none"] if number == 0 else [])]
        node = Node(binary, home / f"n{number}", *flags, listen=free_address(), http=free_address())
        node.timeout_s = TIMEOUT_S
        nodes[node.data.name] = stack.enter_context(node).start()
        first = nodes["n0"]
        if node is first:
            node.run("cluster", "init")
            # Catching up is much faster than following each write.
            fill(node, etcd, keys)
        else:
            node.join(first)
            first.retry("cluster", "add", node.id, *([] if number < VOTERS else ["--learner"]))
        first.run("name", node.id, node.data.name)
    return nodes


def fill(node: Node, etcd: str, count: int) -> None:
    """Writes the keys to the registry, and to a store that only this node has."""
    node.run("reg", "limits", "--history-size", "16MiB")
    with closing(http.client.HTTPConnection(etcd, timeout=TIMEOUT_S)) as connection:
        for start in range(0, count, TXN_KEYS):
            keys = (base64.b64encode(key(it).encode()).decode() for it in range(start, min(count, start + TXN_KEYS)))
            puts = [{"request_put": {"key": it, "value": "dg=="}} for it in keys]
            connection.request("POST", "/v3/kv/txn", json.dumps({"success": puts}))
            response = connection.getresponse()
            body = response.read()
            assert response.status == 200, body
    node.run("store", "create", "large", "--for", node.id)
    rows = "".join(f'{{"key":"{key(it)}","value":"v"}}\n' for it in range(count))
    node.run("--store", "large", "import", "-", "--value", "value", input=rows)


def core_share(node: Node) -> float:
    """Returns the percentage of a core that the node uses."""
    before = node.cpu_seconds()
    time.sleep(WATCH_S)
    return 100 * (node.cpu_seconds() - before) / WATCH_S


def load_seconds(console: Console, view: str) -> float:
    console.open("zones")
    started = time.monotonic()
    console.open(view)
    return time.monotonic() - started


def measure(browser: Browser, home: Path, nodes: dict[str, Node]) -> None:
    node = nodes["n0"]
    idle = core_share(node)
    with Site(home, nodes, browser).console(f"http://{node.http}/") as console:
        for view in VIEWS:
            report(view, "load", statistics.median(load_seconds(console, view) for _ in range(LOADS)), "s")
        for view in ("overview", "apps"):
            console.open(view)
            report(f"{view} open", "processor", core_share(node), "%")
    report("no console", "processor", statistics.mean([idle, core_share(node)]), "%")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--apps", type=int, default=200)
    parser.add_argument("--keys", type=int, default=1_000_000)
    options = parser.parse_args()
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = start_nodes(stack, options.binary.resolve(), home, options.nodes, options.keys)
        first = nodes["n0"]
        for number in range(options.apps):
            name = f"app{number}"
            definition = f'name = "{name}"\nrun = ["sleep", "1000000"]\nservice.{name}.port = {10000 + number}\n'
            first.run("app", "apply", "-", input=f'ttl = "{TTL}"\n{definition}')

        def are_ready() -> bool:
            return all(app["state"] == "ready" for app in first.documents("app", "list"))

        until("the applications are ready", are_ready, TIMEOUT_S, interval_s=1)
        for learner in list(nodes.values())[VOTERS:]:
            for thread in Path(f"/proc/{learner.process.pid}/task").iterdir():
                with suppress(ProcessLookupError):
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), 19)
        playwright = stack.enter_context(sync_playwright())
        flags = ["--disable-gpu", "--disable-background-networking"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        measure(stack.enter_context(browser), home, nodes)


if __name__ == "__main__":
    main()
