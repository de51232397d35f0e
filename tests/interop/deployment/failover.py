#!/usr/bin/env python3
"""Watches a failover in a cluster of three with a browser and with Prometheus."""

import json
import sqlite3
import subprocess
import sys
import tempfile
import urllib.parse
import urllib.request
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from browser import Browser
from check import Prometheus
from quorate_harness import ROOT, TIMEOUT_S, Node, form_cluster, until

SCREENS = [("desktop", 1280, False), ("desktop-dark", 1280, True), ("phone", 390, False), ("phone-dark", 390, True)]
DEFINITIONS = {
    "shop": 'run = ["sleep", "1000"]\ndatabase.main = { path = "main.db" }\nsnapshots.to = "SNAPSHOTS"',
    "gateway": 'run = ["sleep", "1000"]\nmode = "pool"\ncount = 2\nhealth.alive.run = ["true"]',
    "worker": 'run = ["sh", "-c", "exit 7"]',
}


def deploy(nodes: dict[str, Node], home: Path) -> None:
    """Forms the cluster and applies the definitions. The database of `shop` starts on `cai`."""
    first = nodes["ada"]
    form_cluster(list(nodes.values()))
    for name, node in nodes.items():
        first.run("name", node.id, name)
    files = nodes["cai"].data / "apps/shop/files"
    files.mkdir(parents=True)
    with closing(sqlite3.connect(files / "main.db")) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (n)")
    (home / "snapshots").mkdir()
    for name, template in DEFINITIONS.items():
        text = template.replace("SNAPSHOTS", str(home / "snapshots"))
        (home / "app.toml").write_text(f'name = "{name}"\n{text}\n')
        first.run("app", "apply", str(home / "app.toml"))
    until("shop is replicated", lambda: 'in_sync{app="shop",database="main"} 3' in metrics(first))


def metrics(node: Node) -> str:
    """Returns the node's metrics."""
    request = urllib.request.Request(f"http://{node.http}/metrics", headers=node.headers)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:
        text: str = answer.read().decode()
        return text


def watch(nodes: dict[str, Node], browser: Browser, pictures: Path) -> None:
    """The status view shows the failover without a reload, and fits every screen."""

    def capture(moment: str, condition: str) -> None:
        browser.until(condition)
        for name, width, dark in SCREENS:
            browser.emulate(width, 844, dark)
            assert browser.value(f"document.documentElement.scrollWidth <= {width}"), f"{name} is too wide"
            browser.picture(pictures / f"failover-{moment}-{name}.png")

    shop = "[...document.querySelectorAll('tbody tr')].find((it) => it.querySelector('a')?.innerText === 'shop')"
    failovers = "document.body.innerText.split('failed over from cai').length"
    browser.sign_in(nodes["ada"].text("console", "--no-browser"))
    browser.open(f"http://{nodes['ada'].http}/#status")
    browser.until("document.querySelector('tbody tr a')?.innerText === 'worker'")
    nodes["ada"].run("app", "move", "shop", "cai")
    capture("before", rf"/cai\s+ready/.test({shop}.innerText)")
    before = browser.value(failovers)
    nodes["cai"].kill()
    capture("during", rf"/cai\s+(unreachable|down)/.test({shop}.innerText)")
    capture("after", f"{failovers} > {before}")


def check_queries(prometheus: Prometheus) -> None:
    """The alerts fire, and every panel about applications has data."""

    def has_data(query: str) -> bool:
        return bool(prometheus.get(f"query?query={urllib.parse.quote(query)}")["result"])

    until("the failover is reported", lambda: has_data('ALERTS{alertname="QuorateAppFailedOver",app="shop"}'))
    until("the worker is reported", lambda: has_data('ALERTS{alertname="QuorateAppDown",app="worker"}'))
    panels = json.loads((ROOT / "docs/monitoring/dashboard.json").read_text())["panels"]
    for query in (target["expr"] for panel in panels for target in panel.get("targets", [])):
        if "quorate_app_" in query or "quorate_database_" in query:
            until(query, partial(has_data, query.replace("$instance", ".*")))


def main() -> None:
    """Runs all of it."""
    target = Path(sys.argv[1]).absolute()
    pictures = target / "operators"
    pictures.mkdir(exist_ok=True)
    subprocess.run(["promtool", "test", "rules", ROOT / "tests/interop/deployment/alerts.test.yml"], check=True)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        home = Path(folder)
        # A starting browser can starve the nodes on a small machine, so it starts first.
        browser = stack.enter_context(Browser(home / "browser", 1280, 844))
        nodes: dict[str, Node] = {}
        for name in ["ada", "ben", "cai"]:
            nodes[name] = stack.enter_context(Node(target / "debug/quorate", home / name, "--apps")).start()
        deploy(nodes, home)
        token = nodes["ada"].text("token", "create", "prometheus", "--read-only")
        config = (
            "global: { scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s }\n"
            f"rule_files: [{ROOT}/docs/monitoring/alerts.yml]\n"
            f"scrape_configs: [{{ job_name: quorate, authorization: {{ credentials: {token} }},"
            f" static_configs: [{{ targets: {json.dumps([node.http for node in nodes.values()])} }}] }}]\n"
        )
        prometheus = stack.enter_context(Prometheus(home / "prometheus", config))
        watch(nodes, browser, pictures)
        check_queries(prometheus)
    print(f"The page and Prometheus show a failover; pictures are in {pictures}")


if __name__ == "__main__":
    main()
