"""A Quorate cluster with one node on each machine of a `Lan`, operated through the CLI.

Each cluster runs one application, `NAME`.
"""

import json
import random
import socket
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .machines import ADDRESS, Lan, ip_of
from .owner import owner_headers
from .process import must
from .waiting import Failure, until

NAME = "shop"
# The program's port and the node's HTTP port.
PORT, HTTP = 8080, 4480
WITH_ADDRESS = f'address = {{ ip = "{ADDRESS}/32", interface = "eth0" }}'


def singleton(ttl: int = 3) -> list[str]:
    """The lines of a definition for a program that listens at `PORT` and has a database."""
    return [f'ready = "tcp:{PORT}"', f'ttl = "{ttl}s"', 'database.main = { path = "main.db", copies = 2 }']


def wait_at_random() -> None:
    """Sleeps for a random time, so that faults occur at different points between lease renewals."""
    time.sleep(random.uniform(0.5, 1.5))


class Cluster:
    """All machines vote, and run applications, except that `outsiders` only join the mesh.

    `options` are for `quorate up`; `{data}` is the node's folder there.
    """

    def __init__(self, lan: Lan, binary: Path, options: Sequence[str] = (), outsiders: Sequence[int] = ()) -> None:
        self.lan = lan
        self._binary = binary
        self._options = options
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}
        for machine in lan.machines:
            self.start(machine)
        self.ids = {machine: self.run(machine, "id").strip() for machine in lan.machines}
        for machine in lan.machines[1:]:
            self.run(machine, "join", self.run(1, "invite", self.ids[machine]).strip())
        self.run(1, "cluster", "init")
        for machine in lan.machines[1:]:
            if machine not in outsiders:
                self.run(1, "cluster", "add", self.ids[machine])

    def data(self, machine: int) -> Path:
        return self.lan.home / f"n{machine}"

    def headers(self, machine: int) -> dict[str, str]:
        """Makes an HTTP request the owner's."""
        return owner_headers(self.data(machine))

    def database(self, machine: int) -> Path:
        """Returns the path of the database on a machine, and creates its directory."""
        folder = self.data(machine) / "apps" / NAME / "files"
        folder.mkdir(parents=True, exist_ok=True)
        return folder / "main.db"

    def command(self, machine: int) -> list[str | Path]:
        """Returns the command that starts a machine's node."""
        options = [option.format(data=self.data(machine)) for option in self._options]
        up = ["up", "--apps", "--listen", f"{ip_of(machine)}:4470", *options]
        return [self._binary, "--data", self.data(machine), *up]

    def start(self, machine: int) -> None:
        self._nodes[machine] = self.lan.start(machine, "node", self.command(machine))

        def answers() -> bool:
            # Probe the socket: without a running node, a command would open the data directory itself.
            with self.lan.inside(machine), socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", HTTP)) == 0

        until(f"the node of machine {machine} runs", answers, timeout_s=120)

    def kill(self, machine: int) -> None:
        """Kills all processes of a machine."""
        self.lan.kill(machine)
        self._nodes[machine].wait()

    def run(self, machine: int, *words: str | Path) -> str:
        with self.lan.inside(machine):
            return must(self._binary, "--data", self.data(machine), *words, timeout_s=120)

    def _status(self, machine: int, *options: str) -> str:
        """Returns the output of `app status`, ignoring the exit code."""
        words = [str(self._binary), "--data", str(self.data(machine)), "app", "status", NAME, *options]
        with self.lan.inside(machine):
            return subprocess.run(words, capture_output=True, text=True, timeout=60, check=False).stdout

    def status(self, machine: int) -> dict[str, Any]:
        status: dict[str, Any] = json.loads(self._status(machine, "--json") or "{}")
        return status

    def status_text(self, machine: int) -> str:
        return self._status(machine)

    def machine_of(self, node: str) -> int:
        return next(machine for machine, its in self.ids.items() if its == node)

    def other_than(self, machine: int) -> int:
        return machine % len(self.lan.machines) + 1

    def leader(self) -> int:
        """Returns the machine that is the cluster leader."""
        return self.machine_of(
            until("a leader", lambda: json.loads(self.run(1, "--json", "cluster", "status"))["leader"])
        )

    def workload(self, words: str) -> str:
        """Returns the part of a definition that runs a command, given as a TOML array."""
        return f"run = {words}"

    def apply(self, program: Sequence[str | Path], lines: Sequence[str]) -> None:
        file = self.lan.home / f"{NAME}.toml"
        words = json.dumps(list(map(str, program)), ensure_ascii=False)
        file.write_text("\n".join([f'name = "{NAME}"', self.workload(words), *lines, ""]))
        self.run(1, "app", "apply", file)

    def settled(self, machine: int = 1, standbys: int = 2, timeout_s: float = 60) -> int:
        """Waits until the singleton is ready and all standbys are in sync. Returns the machine that runs it."""

        def holder() -> int | None:
            status = self.status(machine)
            ready = [one["node"] for one in status.get("instances", []) if one["state"] == "ready"]
            waiting = [one for one in status.get("instances", []) if one["state"] == "standing_by"]
            in_sync = {sum(copy["state"] == "in_sync" for copy in it["copies"]) for it in status.get("databases", [])}
            return self.machine_of(ready[0]) if len(ready) == 1 and {len(waiting), *in_sync} == {standbys} else None

        try:
            return until("the program is ready, and all copies have every commit", holder, timeout_s, interval_s=0.1)
        except Failure as failure:
            raise Failure(f"{failure}\n{self.status_text(machine)}") from failure

    def stop(self) -> None:
        """Ends the program and then all nodes, in order, so that their files can be opened."""
        self.run(1, "app", "stop", NAME)
        until("the program has stopped", lambda: self.status(1).get("state") == "stopped")
        self.stop_nodes()

    def stop_nodes(self) -> None:
        for node in self._nodes.values():
            node.terminate()
        until("the nodes have ended", lambda: all(node.poll() is not None for node in self._nodes.values()))
