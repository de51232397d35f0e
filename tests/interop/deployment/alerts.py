#!/usr/bin/env python3
"""Provokes each alert of the group `quorate-subsystems` on real nodes, and waits for Prometheus to fire it.

Usage: cargo xtask python tests/interop/deployment/alerts.py BINARY [SCENARIO...]

The rules are the shipped ones, with each `for` shortened to a second and each five-minute rate to ten seconds.
"""

import itertools
import json
import os
import re
import shutil
import signal
import socket
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from check import Prometheus
from quorate_harness import ROOT, TIMEOUT_S, Node, form_mesh, free_address, until

RULES = (ROOT / "docs/monitoring/alerts.yml").read_text()
FIRST_ROW = "Services, rollouts, mirrors and backups"


def panel_queries() -> set[str]:
    """Returns the dashboard's queries about the subsystems, with its variables filled in."""
    panels = json.loads((ROOT / "docs/monitoring/dashboard.json").read_text())["panels"]
    first = [panel["title"] for panel in panels].index(FIRST_ROW)
    queries = (target["expr"] for panel in panels[first:] for target in panel.get("targets", []))
    return {query.replace("$instance", ".*").replace("$__rate_interval", "1m") for query in queries}


class Lab:
    """The nodes and the Prometheus server of one scenario."""

    prometheus: Prometheus

    def __init__(self, program: Path, home: Path, stack: ExitStack) -> None:
        """Keeps files in `home`, and leaves stopping the processes to `stack`."""
        self.program, self.home, self.stack = program, home, stack
        self.nodes: list[Node] = []
        self.fired: set[str] = set()

    def start(self, name: str, *arguments: str | Path) -> Node:
        """Starts a node, which Prometheus finds at the same address after a restart."""
        node = self.stack.enter_context(Node(self.program, self.home / name, *arguments, http=free_address()))
        self.stack.callback(node.kill)
        self.nodes.append(node)
        return node.start()

    def run(self, name: str, *arguments: str | Path) -> str:
        """Runs a command on the data directory of a node that need not be running."""
        return Node(self.program, self.home / name).text(*arguments)

    def monitor(self) -> None:
        """Starts Prometheus, and waits until it has scraped every node twice."""
        (self.home / "alerts.yml").write_text(re.sub(r"for: \d+[smh]", "for: 1s", RULES).replace("[5m]", "[10s]"))
        targets = json.dumps([node.http for node in self.nodes])
        config = (
            "global: { scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s }\n"
            f"rule_files: [{self.home}/alerts.yml]\n"
            f"scrape_configs: [{{ job_name: quorate, static_configs: [{{ targets: {targets} }}] }}]\n"
        )
        self.prometheus = self.stack.enter_context(Prometheus(self.home / "prometheus", config))
        until("all are scraped", lambda: len(self.query("sum_over_time(up[1m]) >= 2")) == len(self.nodes))

    def query(self, query: str) -> list[object]:
        """Returns the series that a query finds."""
        return list(self.prometheus.get(f"query?query={urllib.parse.quote(query)}")["result"])

    def expect(self, query: str) -> None:
        """Waits until a query finds a series."""
        until(query, lambda: self.query(query))

    def provoke(self, alert: str, fault: Callable[[], object], *, repeat: bool = False, **labels: str) -> None:
        """Checks that `alert` is inactive, causes `fault`, and waits until the alert fires with `labels`."""
        selector = ",".join(f'{name}="{value}"' for name, value in {"alertname": alert, **labels}.items())
        until(f"{alert} is inactive", lambda: not self.query(f"ALERTS{{{selector}}}"))
        started = time.monotonic()
        fault()

        def fires() -> bool:
            if self.query(f'ALERTS{{{selector},alertstate="firing"}}'):
                return True
            if repeat:
                fault()
            return False

        until(f"{alert} fires", fires)
        self.fired.add(alert)
        print(f"{alert} fired after {time.monotonic() - started:.0f} s", flush=True)


def cluster(lab: Lab) -> None:
    """A service dies, the leader keeps changing, and a node keeps freezing."""
    ada, ben, cai = (lab.start(name) for name in ["ada", "ben", "cai"])
    form_mesh(lab.nodes)
    ada.run("cluster", "init")
    for node in [ben, cai]:
        ada.run("cluster", "add", node.id)
    service = lab.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    ada.run("service", "register", "web", "--port", str(service.getsockname()[1]))
    lab.monitor()

    leaders = itertools.cycle([ben, ada])

    def elect() -> None:
        ada.run("cluster", "transfer-leader", next(leaders).id)
        # The rule counts the changes between scrapes.
        time.sleep(2)

    # This comes first, because an overloaded machine causes elections of its own.
    lab.provoke("QuorateFrequentElections", elect, repeat=True)
    lab.expect('quorate_service_instances{state="passing"} == 1')
    lab.provoke("QuorateServiceCritical", service.close)

    def freeze() -> None:
        cai.process.send_signal(signal.SIGSTOP)
        time.sleep(4)
        cai.process.send_signal(signal.SIGCONT)

    lab.provoke("QuorateHeartbeatsMissed", freeze, repeat=True, instance=ada.http)
    lab.expect("quorate_peer_suspicions_total > 0")


def throttling(lab: Lab) -> None:
    """A client exceeds its token's rate, and a large value exceeds the upload limit."""
    ada, ben = lab.start("ada", "--upload", "200kB"), lab.start("ben")
    form_mesh(lab.nodes)
    token = ada.text("token", "create", "slow", "--rate", "1/m")
    lab.monitor()

    def read() -> None:
        url, headers = f"http://{ada.http}/v1/stores/main/keys", {"Authorization": f"Bearer {token}"}
        try:
            urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=TIMEOUT_S).close()
        except urllib.error.HTTPError as error:
            assert error.code == 429, error

    lab.provoke("QuorateClientsThrottled", read, repeat=True, instance=ada.http)
    ada.run("put", "small", "1")
    lab.expect(f'quorate_gossip_messages_total{{instance="{ben.http}",kind="push",direction="in"}} > 0')
    lab.provoke("QuorateUploadSaturated", lambda: put(ada, "large", os.urandom(20_000_000)), instance=ada.http)


def put(node: Node, key: str, value: bytes) -> None:
    """Writes a value of any size."""
    url = f"http://{node.http}/v1/stores/main/keys/{key}"
    urllib.request.urlopen(urllib.request.Request(url, value, node.headers, method="PUT"), timeout=TIMEOUT_S).close()


def disks(lab: Lab) -> None:
    """A stored record is damaged, and the backup location disappears."""
    backups = lab.home / "disk/backups"
    backups.mkdir(parents=True)
    ada = lab.start("ada", "--backup", backups, "--backup-every", "5s")
    ada.run("put", "key", "value")
    marker = os.urandom(200).hex()
    ben = lab.start("ben")
    ben.run("put", "key", marker)
    lab.monitor()
    lab.expect("quorate_backup_last_success_time_seconds > 0")

    def lose_disk() -> None:
        shutil.move(lab.home / "disk", lab.home / "lost")
        (lab.home / "disk").touch()

    lab.provoke("QuorateBackupOverdue", lose_disk, instance=ada.http)

    def damage() -> None:
        ben.stop()
        for path in ben.data.glob("log*"):
            path.write_bytes(path.read_bytes().replace(marker[:32].encode(), b"x" * 32))
        ben.start()
        ben.attempt("get", "key")

    lab.provoke("QuorateVerificationFailed", damage, instance=ben.http, reason="record_checksum")


def rollouts(lab: Lab) -> None:
    """A release fails on the canary, and two maintainers then sign different artifacts as one version."""
    keys = [lab.home / name for name in ["one.nsec", "two.nsec"]]
    for key in keys:
        lab.run("ada", "rollout", "keys", "new", "--key", key)
    follow = [lab.run("ada", "rollout", "keys", "show", "--key", key) for key in keys]
    clusters = [[lab.run(name, "id")] for name in ["ada", "ben"]]
    for name in ["ada", "ben"]:
        (lab.home / f"{name}.toml").write_text(
            f'network = "lab"\nfollow = {json.dumps(follow)}\nquorum = 2\ncheck_interval = "1s"\n'
            f'artifact = {{ source = "release-{{version}}", place = "{name}.app" }}\naction.run = ["false"]\n'
            f"waves = {{ clusters = {json.dumps(clusters)}, failures_max = 0 }}\n"
        )
    ada, _ = (lab.start(name, "--rollout", lab.home / f"{name}.toml") for name in ["ada", "ben"])
    form_mesh(lab.nodes)
    lab.monitor()

    def sign(version: str, contents: list[str]) -> None:
        artifact = lab.home / f"release-{version}"
        for key, content in zip(keys, contents, strict=True):
            artifact.write_text(content)
            release = ["--version", version, "--artifact", str(artifact), "--network", "lab"]
            ada.run("rollout", "sign", "upgrade", *release, "--key", str(key))

    lab.provoke("QuorateRolloutHalted", lambda: sign("1.0.0", ["broken", "broken"]))
    lab.expect("quorate_rollout_quorum_checks_total > 0")
    lab.provoke("QuorateRolloutConflict", lambda: sign("2.0.0", ["genuine", "altered"]))


def mirrors(lab: Lab) -> None:
    """One owner reserves a mirror's whole quota and fills it. The mirror's operator then deletes the store."""
    (lab.home / "mirror.toml").write_text('mirror = true\nmirror_quota = "32MB"\nmirror_grace = "1s"\n')
    mirror, ada = lab.start("mirror", "--config", lab.home / "mirror.toml"), lab.start("ada")
    token = mirror.text("mirror", "token", ada.id, "--quota", "32MB")
    lab.monitor()
    lab.provoke("QuorateMirrorFullyReserved", lambda: ada.run("mirror", "use", token, "--plaintext"))

    def write() -> None:
        for _ in range(10):
            put(ada, os.urandom(8).hex(), os.urandom(100_000))

    lab.provoke("QuorateMirrorNearlyFull", write, repeat=True)
    mirror.run("mirror", "token", ada.id, "--revoke")
    mirror.run("mirror", "delete", ada.json("status")["store"])
    lab.expect("increase(quorate_mirror_evictions_total[1m]) > 0")


SCENARIOS = {scenario.__name__: scenario for scenario in [cluster, throttling, disks, rollouts, mirrors]}


def main() -> None:
    """Runs the scenarios. If it runs all, no alert and no dashboard query may be left out."""
    program, chosen = Path(sys.argv[1]).absolute(), sys.argv[2:]
    alerts = set(re.findall(r"alert: (\w+)", RULES.split("name: quorate-subsystems")[1]))
    queries = panel_queries()
    for name in chosen or SCENARIOS:
        with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
            lab = Lab(program, Path(folder), stack)
            SCENARIOS[name](lab)
            alerts -= lab.fired
            queries = {query for query in queries if not lab.query(query)}
    if not chosen:
        assert not alerts, f"no scenario provokes {alerts}"
        assert not queries, f"no scenario has data for {queries}"
        print("Prometheus has fired every alert of the subsystems, and has data for their panels")


if __name__ == "__main__":
    main()
