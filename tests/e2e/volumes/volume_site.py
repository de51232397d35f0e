"""Three machines whose nodes have an ingress, and one application with a volume. It needs root, `ip` and FUSE."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cache
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from quorate_harness import TIMEOUT_S, Failure, run, until
from quorate_harness.cluster import NAME, PORT, Cluster
from quorate_harness.machines import Lan, ip_of, lan, prepare
from quorate_harness.namespaces import isolate_mounts
from quorate_harness.process import attempt

HOST = "shop.test"
HTTP = f'http = {{ port = {PORT}, host = "{HOST}", https = false }}'
FILE_SERVER = [sys.executable, str(Path(__file__).with_name("volume_program.py")), str(PORT)]
INGRESS = ["--ingress-http", "0.0.0.0:80", "--ingress-https", "off", "--acme-directory", "https://127.0.0.1:1"]
CONNECTION_ERRORS = (OSError, HTTPException)

__all__ = ["NAME", "PORT", "Lan", "ip_of"]


@cache
def isolate() -> None:
    """Gives this process a mount namespace, so that no mount outlives it. Call it before any thread starts."""
    prepare()
    isolate_mounts()
    # As under systemd, but in new peer groups.
    run("mount", "--make-rshared", "/")


class Site(Cluster):
    def __init__(self, machines: Lan, binary: Path) -> None:
        machines.home.chmod(0o755)
        super().__init__(machines, binary, INGRESS)
        for machine in machines.machines:
            self.data(machine).chmod(0o711)

    def deploy(self, *lines: str, program: Sequence[str] = FILE_SERVER, volume: str = "") -> None:
        """Applies the application. `volume` has further settings of its volume `data`."""
        settings = ", ".join(filter(None, ['path = "data"', volume]))
        served = [HTTP] if program is FILE_SERVER else []
        self.apply(program, ['ttl = "3s"', f"volume.data = {{ {settings} }}", *served, *lines])

    def attempt(self, machine: int, *words: object) -> subprocess.CompletedProcess[bytes]:
        with self.lan.inside(machine):
            return attempt(self._binary, "--data", self.data(machine), *words, timeout=TIMEOUT_S)

    def ask(self, machine: int, method: str, path: str, body: bytes = b"", timeout_s: float = TIMEOUT_S) -> bytes:
        """Sends a request through the ingress of a machine. Any status but 200 is an error."""
        with closing(HTTPConnection(ip_of(machine), timeout=timeout_s)) as connection:
            connection.request(method, path, body or None, {"Host": HOST})
            response = connection.getresponse()
            answer = response.read()
        if response.status != 200:
            raise HTTPException(f"{response.status}: {answer!r}")
        return answer

    def digests(self, machine: int) -> dict[str, str]:
        """Returns the SHA-1 of each file that the program has."""
        answer = until("the program answers", lambda: self.ask(machine, "GET", "/"), tolerate=CONNECTION_ERRORS)
        found: dict[str, str] = json.loads(answer)
        return found

    def volume(self, machine: int) -> dict[str, Any]:
        databases: list[dict[str, Any]] = self.status(machine).get("databases", [{}])
        return databases[-1]

    def mount_point(self, machine: int) -> Path:
        return self.data(machine) / "apps" / NAME / "files" / "data"

    def replica(self, machine: int) -> Path:
        return self.data(machine) / "apps" / NAME / "database" / "volume-image"

    def node_process(self, machine: int) -> int:
        return self._nodes[machine].pid

    def await_takeover(self, machine: int) -> int:
        """Waits until the program is ready on another machine, and returns that."""

        def successor() -> int | None:
            instances = self.status(self.other_than(machine)).get("instances", [])
            ready = [self.machine_of(it["node"]) for it in instances if it["state"] == "ready"]
            return next((it for it in ready if it != machine), None)

        try:
            return until("another machine has taken over", successor, interval_s=0.1)
        except Failure as failure:
            raise Failure(f"{failure}\n{self.status_text(self.other_than(machine))}") from failure

    def mounts(self, machine: int) -> list[str]:
        """Returns what is mounted below a node's data directory, and the loop devices over its files."""
        below = f"{self.data(machine)}/apps/"
        found = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if below in line]
        for file in Path("/sys/block").glob("loop*/loop/backing_file"):
            try:
                found += [str(file)] if below in file.read_text() else []
            except OSError:
                continue
        return found

    def stuck_processes(self, machine: int) -> list[str]:
        """Returns the names of a machine's processes that are in state D."""
        found = []
        for process in self.lan.processes(machine):
            try:
                name, _, rest = Path(f"/proc/{process}/stat").read_text().rpartition(") ")
            except OSError:
                continue
            found += [name] if rest.startswith("D") else []
        return found

    def stop_program(self, machine: int = 1) -> None:
        self.run(machine, "app", "stop", NAME)
        until("the program has stopped", lambda: self.status(machine).get("state") == "stopped")


def unmount_below(directory: Path) -> None:
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    for target in reversed([line.split()[4] for line in lines if f" {directory}/" in line]):
        attempt("umount", "--lazy", "--no-canonicalize", target)


@contextmanager
def machines(name: str) -> Iterator[Lan]:
    """Like `lan`, but it also removes the mounts of the nodes that it kills at the end."""
    with lan(f"volumes-{name}-{os.getpid()}") as made:
        try:
            yield made
        finally:
            for machine in made.machines:
                made.kill(machine)
            unmount_below(made.home)
