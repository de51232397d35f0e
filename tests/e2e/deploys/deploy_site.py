"""Three machines whose nodes have an ingress, and optionally a container engine each. It needs root.

A machine has its own processes, `/run` and `/srv`, so a kill also ends its containers.
"""

import json
import os
import shlex
import signal
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from quorate_harness.cluster import NAME, PORT, Cluster
from quorate_harness.engines import SHARED_STATE, Engine
from quorate_harness.machines import CLIENT, Lan, ip_of, lan, prepare
from quorate_harness.namespaces import sandbox
from quorate_harness.process import attempt
from quorate_harness.waiting import TIMEOUT_S

__all__ = ["NAME", "PORT", "lan", "prepare"]

HOST = "shop.test"
# The client plays a load balancer that terminates TLS.
INGRESS = ["--ingress-http", "0.0.0.0:80", "--ingress-https", "off", "--ingress-proxy", ip_of(CLIENT)]
NO_AUTHORITY = ["--acme-directory", "https://127.0.0.1:1"]
# Longer than the ingress holds a request.
REQUEST_TIMEOUT_S = 45


def request(machine: int, method: str, path: str, body: str | None = None) -> tuple[int, str]:
    """Sends a request through the ingress of a machine, and returns the response's status and text."""
    headers = {"Host": HOST, "X-Forwarded-Proto": "https", "Content-Type": "text/plain"}
    with closing(HTTPConnection(ip_of(machine), timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


class Site(Cluster):
    def __init__(self, machines: Lan, binary: Path, engine: str | None) -> None:
        self.engines = {
            machine: Engine(engine, machines.home / f"engine-{machine}", has_bridge=True)
            for machine in machines.machines
            if engine
        }
        super().__init__(machines, binary, INGRESS + NO_AUTHORITY)

    def srv_of(self, machine: int) -> Path:
        """Returns what the machine has at /srv."""
        return self.lan.home / f"srv-{machine}"

    def command(self, machine: int) -> list[str | Path]:
        (self.srv_of(machine) / NAME).mkdir(parents=True, exist_ok=True)
        setup = [shlex.join(["mount", "--bind", str(self.srv_of(machine)), "/srv"])]
        setup += self.engines[machine].start_script() if self.engines else ["unset DOCKER_HOST"]
        return [*sandbox(hide=SHARED_STATE, setup=setup), *super().command(machine)]

    def kill(self, machine: int) -> None:
        super().kill(machine)
        if self.engines:
            self.lan.reset_network(machine)

    def shut_down(self, machine: int) -> None:
        """Stops a machine's node as a service manager would, and then the rest of the machine."""
        arguments = [os.fsencode(it) for it in super().command(machine)[1:]]
        for process in self.lan.processes(machine):
            with suppress(OSError):
                if Path(f"/proc/{process}/cmdline").read_bytes().split(b"\0")[1:-1] == arguments:
                    os.kill(process, signal.SIGTERM)
        self._nodes[machine].wait(TIMEOUT_S)
        self.kill(machine)

    def load_image(self, machine: int, archive: Path) -> None:
        """Gives one machine an image, as if it had been built there."""
        self.engines[machine].load(archive)

    def begin_deploy(self, machine: int, file: Path, name: str) -> subprocess.Popen[bytes]:
        """Starts `quorate deploy`. Its output goes to the log `name`."""
        return self.lan.start(machine, name, [self._binary, "--data", self.data(machine), "deploy", file])

    def latest_deploy(self, machine: int) -> dict[str, Any]:
        """Returns the newest record of the history, or an empty one if there is none or no quorum."""
        with self.lan.inside(machine):
            done = attempt(self._binary, "--data", self.data(machine), "--json", "app", "history", NAME)
        deploys: list[dict[str, Any]] = json.loads(done.stdout)["deploys"] if done.returncode == 0 else []
        return deploys[0] if deploys else {}
