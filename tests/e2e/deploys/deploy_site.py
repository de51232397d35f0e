"""Three machines whose nodes have an ingress, and optionally a container engine each. It needs root.

A machine has its own processes, `/run` and `/srv`, so a kill also ends its containers.
"""

import json
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from quorate_harness import Failure, run
from quorate_harness.cluster import NAME, PORT, Cluster
from quorate_harness.machines import CLIENT, Lan, ip_of, lan, prepare
from quorate_harness.process import attempt

__all__ = ["NAME", "PORT", "lan", "prepare"]

HOST = "shop.test"
# The client plays a load balancer that terminates TLS.
INGRESS = ["--ingress-http", "0.0.0.0:80", "--ingress-https", "off", "--ingress-proxy", ip_of(CLIENT)]
NO_AUTHORITY = ["--acme-directory", "https://127.0.0.1:1"]
# Longer than the ingress holds a request.
REQUEST_TIMEOUT_S = 45
# The first argument is the machine's directory, and the others are the node's command.
BOOT = """set -e
own=$1
shift
for directory in /run /dev/shm /etc/docker /var/lib/cni /var/lib/containers; do
    [ ! -d $directory ] || mount -t tmpfs none $directory
done
mount --bind "$own/srv" /srv
rm -f "$own/socket"
export DOCKER_HOST="unix://$own/socket" CONTAINERS_CONF="$own/containers.conf"
{engine}
"$@" &
wait $!
"""
AWAIT_ENGINE = """ >>"$own.log" 2>&1 &
until curl --silent --fail --output /dev/null --unix-socket "$own/socket" http://engine/_ping; do sleep 0.2; done"""
ENGINES = {
    "docker": 'dockerd --data-root "$own/images" --host "$DOCKER_HOST"',
    "podman": 'podman --root "$own/images" --network-config-dir "$own/networks" system service --time=0 "$DOCKER_HOST"',
}
# crun refuses a machine with both versions of cgroups.
PODMAN_SETTINGS = """[containers]
default_ulimits = []
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
"""


def request(machine: int, method: str, path: str, body: str | None = None) -> tuple[int, str]:
    """Sends a request through the ingress of a machine, and returns the response's status and text."""
    headers = {"Host": HOST, "X-Forwarded-Proto": "https", "Content-Type": "text/plain"}
    with closing(HTTPConnection(ip_of(machine), timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


class Site(Cluster):
    def __init__(self, machines: Lan, binary: Path, engine: str | None) -> None:
        self._engine = engine
        super().__init__(machines, binary, INGRESS + NO_AUTHORITY)

    def _directory(self, machine: int) -> Path:
        return self.lan.home / f"engine-{machine}"

    def command(self, machine: int) -> list[str | Path]:
        own = self._directory(machine)
        (own / "srv" / NAME).mkdir(parents=True, exist_ok=True)
        (own / "containers.conf").write_text(PODMAN_SETTINGS)
        boot = BOOT.format(engine=ENGINES[self._engine] + AWAIT_ENGINE if self._engine else "")
        isolated = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        return [*isolated, "bash", "-c", boot, "boot", own, *super().command(machine)]

    def kill(self, machine: int) -> None:
        super().kill(machine)
        if self._engine:
            self.lan.reset_network(machine)

    def load_image(self, machine: int, archive: Path) -> None:
        """Gives one machine an image, as if it had been built there."""
        curl = ["curl", "--silent", "--show-error", "--unix-socket", self._directory(machine) / "socket"]
        upload = ["--request", "POST", "--header", "Content-Type: application/x-tar", "--upload-file", archive]
        answer = run(*curl, *upload, "http://engine/images/load?quiet=1")
        if "Loaded image" not in answer:
            raise Failure(f"the engine of machine {machine} has not loaded the image: {answer}")

    def begin_deploy(self, machine: int, file: Path, name: str) -> subprocess.Popen[bytes]:
        """Starts `quorate deploy`. Its output goes to the log `name`."""
        return self.lan.start(machine, name, [self._binary, "--data", self.data(machine), "deploy", file])

    def latest_deploy(self, machine: int) -> dict[str, Any]:
        """Returns the newest record of the history, or an empty one if there is none or no quorum."""
        with self.lan.inside(machine):
            done = attempt(self._binary, "--data", self.data(machine), "--json", "app", "history", NAME)
        deploys: list[dict[str, Any]] = json.loads(done.stdout)["deploys"] if done.returncode == 0 else []
        return deploys[0] if deploys else {}
