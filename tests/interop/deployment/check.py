#!/usr/bin/env python3
"""Tests three nodes with Prometheus and a browser."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from browser import PATIENCE_S, Browser

HERE = Path(__file__).resolve().parents[3]


class Node:
    """A node that runs."""

    def __init__(self, program: Path, data: Path, more: Sequence[str | Path] = ()) -> None:
        """Creates a node in `data`, with the extra arguments `more`."""
        self.program, self.data, self.more = program, data, more
        self.id = self.command("id").strip()
        self.start()

    def start(self, http: str = "127.0.0.1:0") -> None:
        """Runs it, by default on ports that the system chooses."""
        up: list[str | Path] = [
            self.program,
            "--data",
            self.data,
            "--json",
            "up",
            "--listen",
            "127.0.0.1:0",
            "--http",
            http,
            *self.more,
        ]
        self.process = subprocess.Popen(up, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        assert self.process.stdout is not None
        self.http: str = json.loads(self.process.stdout.readline())["http"]

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Stops the node with a signal."""
        self.process.send_signal(how)
        self.process.wait()

    def command(self, *args: str) -> str:
        """Runs a command of its owner."""
        done = subprocess.run(
            [self.program, "--data", self.data, *args], capture_output=True, text=True, check=False, timeout=PATIENCE_S
        )
        assert done.returncode == 0, (args, done.stderr)
        return done.stdout


def until(what: str, look: Any) -> None:
    """Waits until `look` returns something true."""
    end = time.monotonic() + PATIENCE_S
    while not look():
        assert time.monotonic() < end, f"never: {what}"
        time.sleep(0.1)


class Prometheus:
    """A running Prometheus server."""

    def __init__(self, home: Path, config: str, resolver: str | None = None) -> None:
        """Starts it, with its files in `home`; and where there is one, with a resolver of its own."""
        home.mkdir(exist_ok=True)
        (home / "prometheus.yml").write_text(config)
        subprocess.run(["promtool", "check", "config", home / "prometheus.yml"], check=True, stdout=subprocess.DEVNULL)
        said = home / "said"
        command = ["prometheus", f"--config.file={home}/prometheus.yml", f"--storage.tsdb.path={home}/data"]
        command.append("--web.listen-address=127.0.0.1:0")
        if resolver:
            (home / "resolv.conf").write_text(f"nameserver {resolver}\n")
            mount = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
            command = ["unshare", "--mount", "sh", "-c", mount, f"{home}/resolv.conf", *command]
        with said.open("w") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
        listens = re.compile(r'msg="Listening on" address=([0-9.:]+)')
        until("Prometheus listens", lambda: listens.search(said.read_text()))
        found = listens.search(said.read_text())
        assert found is not None
        self.address = found[1]
        until("Prometheus has started", self.is_ready)

    def __enter__(self) -> Self:
        """Returns the server, which is already running."""
        return self

    def __exit__(self, *_: object) -> None:
        """Stops the server."""
        self.process.kill()
        self.process.wait()

    def is_ready(self) -> bool:
        """Whether it answers."""
        try:
            with urllib.request.urlopen(f"http://{self.address}/-/ready", timeout=PATIENCE_S):
                return True
        except urllib.error.HTTPError:
            return False

    def ask(self, path: str) -> Any:
        """Queries the Prometheus API."""
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}", timeout=PATIENCE_S) as answer:
            return json.load(answer)["data"]


def monitored(nodes: list[Node], home: Path) -> None:
    """Prometheus takes the metrics and the rules as they are, and raises an alert when a node has died."""
    rules = (HERE / "docs/monitoring/alerts.yml").read_text()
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
            alerts = prometheus.ask("alerts")["alerts"]
            return [alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"]

        until("three nodes are scraped", lambda: len(prometheus.ask("query?query=up==1")["result"]) == len(nodes))
        assert "QuorateNodeDown" not in firing()
        nodes[-1].stop(signal.SIGKILL)
        until("the alert fires", lambda: "QuorateNodeDown" in firing())


def discovered(program: Path, home: Path) -> None:
    """Prometheus finds a program that is registered, in each of the ways that Debian's has."""
    (home / "site").mkdir()
    (home / "site/metrics").write_text("answer 42\n")
    serve = ["python3", "-u", "-m", "http.server", "0", "--bind", "127.0.0.1"]
    site = subprocess.Popen(serve, cwd=home / "site", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    assert site.stdout is not None
    port = site.stdout.readline().split("port ")[1].split(" ")[0]
    # A resolver must use port 53, which requires root.
    resolver = "127.0.0.2" if os.geteuid() == 0 else None
    dns = ["--dns", f"{resolver}:53"] if resolver else []
    node = Node(program, home / "discovers", ["--file-sd", home / "quorate.json", *dns])
    try:
        node.command("cluster", "init")
        node.command("service", "register", "site", "--id", "one", "--port", port, "--tag", "metrics")
        ways = {
            "http": f"http_sd_configs: [{{ url: 'http://{node.http}/v1/services/prometheus?tag=metrics' }}]",
            "file": f"file_sd_configs: [{{ files: ['{home}/quorate.json'] }}]",
        }
        if resolver:
            ways["dns"] = "dns_sd_configs: [{ names: [_site._tcp.service.quorate], refresh_interval: 1s }]"
        config = "global: { scrape_interval: 1s, scrape_timeout: 1s }\nscrape_configs:\n"
        config += "".join(f"- {{ job_name: {name}, {how} }}\n" for name, how in ways.items())
        with Prometheus(home / "discovered", config, resolver) as prometheus:

            def found() -> set[str]:
                return {one["metric"]["job"] for one in prometheus.ask("query?query=answer==42")["result"]}

            until("each way leads to the program", lambda: found() == set(ways))
            node.command("service", "deregister", "site", "one")

            def active() -> set[str]:
                return {one["labels"]["job"] for one in prometheus.ask("targets?state=active")["activeTargets"]}

            # HTTP discovery refreshes only once a minute.
            until("the other methods drop the target", lambda: active() == {"http"})
    finally:
        for process in [node.process, site]:
            process.kill()
            process.wait()


def looked_at(node: Node, home: Path, pictures: Path) -> None:
    """The page shows a conflict, and a click settles it."""
    address = f"http://{node.http}/"
    with Browser(home / "desktop", 1280, 900) as browser:
        browser.open(address)
        browser.until("document.querySelectorAll('#conflicts button').length === 2")
        browser.picture(pictures / "desktop.png")
        browser.value("document.querySelector('#conflicts button').click()")
        browser.until("document.querySelectorAll('#conflicts button').length === 0")
        assert node.command("heads", "colour").count("\n") == 1
        # The page shows external changes without a reload.
        node.command("put", "seen", "<b>live</b>")
        browser.until("document.getElementById('keys').innerText.includes('<b>live</b>')")
    for name, width, dark in [("phone", 390, False), ("dark", 1280, True)]:
        with Browser(home / name, width, 844, dark) as browser:
            browser.open(address)
            assert browser.value("document.documentElement.scrollWidth <= innerWidth"), f"{name}: wider than the screen"
            browser.picture(pictures / f"{name}.png")


def proxied(node: Node, home: Path) -> None:
    """Behind a bare nginx of the node's own user, under a sub-path, the page asks for a token and then works."""
    if not shutil.which("nginx"):
        print("NOT RUN: the page behind a proxy, which needs nginx")
        return
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    folders = " ".join(f"{kind}_temp_path {home / kind};" for kind in kinds)
    (home / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {home}/nginx.pid; events {{}} http {{ access_log off; {folders} "
        f"server {{ listen 127.0.0.1:{port}; location /kv/ {{ proxy_pass http://{node.http}/; }} }} }}"
    )
    node.command("store", "create", "orders")
    nginx = subprocess.Popen(["nginx", "-c", home / "nginx.conf", "-e", home / "nginx.log"])
    try:
        until("nginx runs", (home / "nginx.pid").exists)
        for store, path in [("main", "/kv/"), ("orders", "/kv/stores/orders")]:
            token = node.command("--store", store, "token", "create", "page").strip()
            with Browser(home / f"proxied-{store}", 1280, 900) as browser:
                browser.open(f"http://127.0.0.1:{port}{path}")
                assert browser.value("document.styleSheets[0].cssRules.length > 0")
                browser.value(f"secret.value = '{token}'; document.querySelector('#token button').click()")
                browser.until("document.querySelector('#put form') !== null")
                browser.value(
                    "const form = document.querySelector('#put form'); form.elements.key.value = 'behind';"
                    "form.elements.value.value = 'proxy'; form.requestSubmit()"
                )
                browser.until("document.getElementById('keys').innerText.includes('behind')")
                assert node.command("--store", store, "get", "behind").strip() == "proxy"
                browser.value("prefix.value = 'beh'; prefix.form.requestSubmit()")
                browser.until("location.search === '?prefix=beh' && document.getElementById('keys') !== null")
                assert browser.value("location.pathname") == path
                assert browser.value("[...document.links].every((link) => link.pathname.startsWith('/kv/'))")
    finally:
        nginx.terminate()
        nginx.wait()


def main() -> None:
    """Runs all of it."""
    target = Path(sys.argv[1]).absolute()
    pictures = target / "operators"
    pictures.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        nodes = [Node(target / "debug/quorate", home / name) for name in ["ada", "ben", "cai"]]
        try:
            for other in nodes[1:]:
                other.command("join", nodes[0].command("invite", other.id).strip())
            until("all are members", lambda: all("3 active" in node.command("status") for node in nodes))
            # Create a conflict: two stopped nodes write the same key.
            for node in nodes[:2]:
                node.stop()
            for node, colour in zip(nodes, ["green", "blue"], strict=False):
                node.command("put", "colour", colour)
            for node in nodes[:2]:
                node.start()
            until("a conflict", lambda: nodes[0].command("heads", "colour").count("\n") == 2)
            looked_at(nodes[0], home, pictures)
            monitored(nodes, home)
            discovered(target / "debug/quorate", home)
            nodes.append(Node(target / "debug/quorate", home / "dan"))
            proxied(nodes[-1], home)
        finally:
            for node in nodes:
                node.process.kill()
    print(f"Prometheus and a browser take the node as it is; pictures of its page are in {pictures}")


if __name__ == "__main__":
    main()
