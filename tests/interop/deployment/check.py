#!/usr/bin/env python3
"""Tests three nodes with Prometheus and a browser."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from browser import Browser
from quorate_harness import ROOT, TIMEOUT_S, Node, Process, accepts_connections, form_mesh, free_port, until


class Prometheus(Process):
    """A running Prometheus server."""

    def __init__(self, home: Path, config: str, resolver: str | None = None) -> None:
        """Starts it, with its files in `home`; and where there is one, with a resolver of its own."""
        super().__init__(home / "prometheus.log")
        home.mkdir(exist_ok=True)
        (home / "prometheus.yml").write_text(config)
        subprocess.run(["promtool", "check", "config", home / "prometheus.yml"], check=True, stdout=subprocess.DEVNULL)
        command = ["prometheus", f"--config.file={home}/prometheus.yml", f"--storage.tsdb.path={home}/data"]
        command.append("--web.listen-address=127.0.0.1:0")
        if resolver:
            (home / "resolv.conf").write_text(f"nameserver {resolver}\n")
            mount = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
            command = ["unshare", "--mount", "sh", "-c", mount, f"{home}/resolv.conf", *command]
        self.spawn(*command)
        listens = re.compile(r'msg="Listening on" address=([0-9.:]+)')
        self.address = until("Prometheus listens", lambda: listens.search(self.log.read_text()))[1]
        until("Prometheus has started", self.is_ready)

    def is_ready(self) -> bool:
        """Whether it answers."""
        try:
            with urllib.request.urlopen(f"http://{self.address}/-/ready", timeout=TIMEOUT_S):
                return True
        except urllib.error.HTTPError:
            return False

    def get(self, path: str) -> Any:
        """Queries the Prometheus API."""
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}", timeout=TIMEOUT_S) as answer:
            return json.load(answer)["data"]


def monitored(nodes: list[Node], home: Path) -> None:
    """Prometheus takes the metrics and the rules as they are, and raises an alert when a node has died."""
    rules = (ROOT / "docs/monitoring/alerts.yml").read_text()
    # Use the shipped rules, with every `for` shortened to one second.
    (home / "alerts.yml").write_text(re.sub(r"for: \d+[smh]", "for: 1s", rules))
    targets = ", ".join(f'"{node.http}"' for node in nodes)
    config = (
        "global: { scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s }\n"
        f"rule_files: [{home}/alerts.yml]\n"
        f"scrape_configs: [{{ job_name: quorate, static_configs: [{{ targets: [{targets}] }}] }}]\n"
    )
    with Prometheus(home / "monitored", config) as prometheus:

        def firing() -> list[str]:
            alerts = prometheus.get("alerts")["alerts"]
            return [alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"]

        until("three nodes are scraped", lambda: len(prometheus.get("query?query=up==1")["result"]) == len(nodes))
        assert "QuorateNodeDown" not in firing()
        nodes[-1].kill()
        until("the alert fires", lambda: "QuorateNodeDown" in firing())


def discovered(program: Path, home: Path) -> None:
    """Prometheus finds a program that is registered, in each of the ways that Debian's has."""
    (home / "site").mkdir()
    (home / "site/metrics").write_text("answer 42\n")
    port = free_port()
    serve = ["python3", "-m", "http.server", str(port), "--bind", "127.0.0.1"]
    # A resolver must use port 53, which requires root.
    resolver = "127.0.0.2" if os.geteuid() == 0 else None
    dns = ["--dns", f"{resolver}:53"] if resolver else []
    node = Node(program, home / "discovers", "--file-sd", home / "quorate.json", *dns)
    with Process(home / "site.log").spawn(*serve, cwd=home / "site"), node.start():
        until("the program listens", lambda: accepts_connections(port))
        node.run("cluster", "init")
        node.run("service", "register", "site", "--id", "one", "--port", port, "--tag", "metrics")
        url = f"http://{node.http}/v1/services/prometheus?tag=metrics"
        token = node.text("token", "create", "prometheus", "--read-only")
        ways = {
            "http": f"http_sd_configs: [{{ url: '{url}', authorization: {{ credentials: {token} }} }}]",
            "file": f"file_sd_configs: [{{ files: ['{home}/quorate.json'] }}]",
        }
        if resolver:
            ways["dns"] = "dns_sd_configs: [{ names: [_site._tcp.service.quorate], refresh_interval: 1s }]"
        config = "global: { scrape_interval: 1s, scrape_timeout: 1s }\nscrape_configs:\n"
        config += "".join(f"- {{ job_name: {name}, {how} }}\n" for name, how in ways.items())
        with Prometheus(home / "discovered", config, resolver) as prometheus:

            def found() -> set[str]:
                return {one["metric"]["job"] for one in prometheus.get("query?query=answer==42")["result"]}

            until("each way leads to the program", lambda: found() == set(ways))
            node.run("service", "deregister", "site", "one")

            def active() -> set[str]:
                return {one["labels"]["job"] for one in prometheus.get("targets?state=active")["activeTargets"]}

            # HTTP discovery refreshes only once a minute.
            until("the other methods drop the target", lambda: active() == {"http"})


def check_page(node: Node, home: Path, pictures: Path) -> None:
    """The status view shows a conflict, and that it has been settled elsewhere."""
    address = f"http://{node.http}/#status"
    conflict = "document.querySelector('a.key')?.innerText === 'colour'"
    with Browser(home / "desktop", 1280, 900) as browser:
        browser.sign_in(node.text("console", "--no-browser"))
        browser.open(address)
        browser.until(conflict)
        browser.picture(pictures / "desktop.png")
        node.run("put", "colour", "green")
        browser.until(f"!({conflict})")
    for name, width, dark in [("phone", 390, False), ("dark", 1280, True)]:
        with Browser(home / name, width, 844, dark) as browser:
            browser.sign_in(node.text("console", "--no-browser"))
            browser.open(address)
            browser.until("document.querySelector('table') !== null")
            assert browser.value("document.documentElement.scrollWidth <= innerWidth"), f"{name}: wider than the screen"
            browser.picture(pictures / f"{name}.png")


def proxied(node: Node, home: Path) -> None:
    """Behind a bare nginx of the node's own user, under a sub-path, the console asks for a token and then works."""
    if not shutil.which("nginx"):
        print("NOT RUN: the page behind a proxy, which needs nginx")
        return
    port = free_port()
    kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    folders = " ".join(f"{kind}_temp_path {home / kind};" for kind in kinds)
    (home / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {home}/nginx.pid; events {{}} http {{ access_log off; {folders} "
        f"server {{ listen 127.0.0.1:{port}; location /kv/ {{ proxy_pass http://{node.http}/; }} }} }}"
    )
    node.run("store", "create", "orders")
    with Process(home / "nginx.log").spawn("nginx", "-c", home / "nginx.conf", "-e", home / "nginx.log"):
        until("nginx runs", (home / "nginx.pid").exists)
        for store, path in [("main", "/kv/"), ("orders", "/kv/stores/orders")]:
            token = node.text("--store", store, "token", "create", "page")
            with Browser(home / f"proxied-{store}", 1280, 900) as browser:
                browser.open(f"http://127.0.0.1:{port}{path}#status")
                assert browser.value("document.styleSheets[0].cssRules.length > 0")
                browser.until("document.querySelector('[name=token]') !== null")
                browser.value(f"document.forms[0].token.value = '{token}'; document.forms[0].requestSubmit()")
                browser.until("document.querySelector('table') !== null")
                browser.value("location.hash = 'keys'")
                browser.until("document.querySelector('button.primary')?.innerText === 'New key'")
                browser.value(
                    "document.querySelector('button.primary').click();"
                    "for (const [name, value] of [['key', 'behind'], ['value', 'proxy']]) {"
                    "  const field = document.forms[0].elements[name]; field.value = value;"
                    "  field.dispatchEvent(new Event('input', { bubbles: true }));"
                    "} document.forms[0].requestSubmit()"
                )
                browser.until("document.querySelector('table')?.innerText.includes('behind')")
                assert node.text("--store", store, "get", "behind") == "proxy"
                assert browser.value("location.pathname") == path
                assert browser.value("[...document.links].every((link) => link.pathname.startsWith('/kv/'))")


def main() -> None:
    """Runs all of it."""
    target = Path(sys.argv[1]).absolute()
    pictures = target / "operators"
    pictures.mkdir(exist_ok=True)
    binary = target / "debug/quorate"
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        home = Path(folder)
        nodes = [stack.enter_context(Node(binary, home / name)).start() for name in ["ada", "ben", "cai"]]
        form_mesh(nodes)
        # Create a conflict: two stopped nodes write the same key.
        for node in nodes[:2]:
            node.stop()
        for node, colour in zip(nodes, ["green", "blue"], strict=False):
            node.run("put", "colour", colour)
        for node in nodes[:2]:
            node.start()
        until("there is a conflict", lambda: nodes[0].run("heads", "colour").count("\n") == 2)
        check_page(nodes[0], home, pictures)
        monitored(nodes, home)
        discovered(binary, home)
        proxied(stack.enter_context(Node(binary, home / "dan")).start(), home)
    print(f"Prometheus and a browser take the node as it is; pictures of its page are in {pictures}")


if __name__ == "__main__":
    main()
