"""Real container engines, each with its own store. They need root, and a private `/run`."""

import json
import shlex
import socket
import zlib
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Self

from .process import Process, attempt, run
from .waiting import Failure, until

KINDS = ("docker", "podman")
SHARED_STATE = ("/run", "/dev/shm", "/etc/docker", "/var/lib/cni", "/var/lib/containers")
"""Where engines keep settings and state whatever their options. Hide these from them."""
# crun refuses a machine with both versions of cgroups. Locks in shared memory would be common to all engines.
PODMAN_SETTINGS = """[containers]
default_ulimits = []
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
runtime = "runc"
[network]
network_backend = "netavark"
"""
REQUEST_TIMEOUT_S = 30


class Engine(Process):
    """Docker Engine or Podman, which keeps its images in `home`, also across restarts.

    Without `has_bridge`, Docker leaves the network alone, so that several engines can share one.
    """

    def __init__(self, kind: str, home: Path, *, has_bridge: bool = False, insecure_registry: str = "") -> None:
        assert kind in KINDS, f"there is no engine `{kind}`"
        super().__init__(home.with_suffix(".log"))
        self.home = home
        self.socket = home / "socket"
        self.url = f"unix://{self.socket}"
        home.mkdir(exist_ok=True)

        # It holds sockets, whose paths must be short.
        state = f"/run/engine-{zlib.crc32(bytes(home)):08x}"
        if kind == "docker":
            # Earlier versions would write their key to /etc.
            (home / "daemon.json").write_text(json.dumps({"deprecated-key-path": f"{home}/key.json"}))
            self.client = ["docker", f"--config={home}", f"--host={self.url}"]
            places = [f"--data-root={home}/store", f"--exec-root={state}", f"--pidfile={home}/pid"]
            network = [] if has_bridge else ["--bridge=none", "--iptables=false"]
            self._server = ["dockerd", f"--config-file={home}/daemon.json", f"--host={self.url}", *places, *network]
        else:
            registry = f'[[registry]]\nlocation = "{insecure_registry}"\ninsecure = true\n'
            (home / "registries.conf").write_text(registry if insecure_registry else "")
            (home / "containers.conf").write_text(PODMAN_SETTINGS)
            settings = [f"CONTAINERS_CONF={home}/containers.conf", f"CONTAINERS_REGISTRIES_CONF={home}/registries.conf"]
            places = [f"--root={home}/store", f"--runroot={state}", f"--tmpdir={state}/tmp"]
            self.client = ["env", *settings, "podman", *places, f"--network-config-dir={home}/networks"]
            self._server = [*self.client, "system", "service", "--time=0", self.url]

    def _remove_leftovers(self) -> None:
        """A killed engine leaves these, and would not start again."""
        self.socket.unlink(missing_ok=True)
        (self.home / "pid").unlink(missing_ok=True)

    def _ping_command(self) -> list[str]:
        return ["curl", "--silent", "--fail", "--unix-socket", str(self.socket), "http://engine/_ping"]

    def start(self) -> Self:
        """Starts it in this thread's network, and waits until it answers."""
        self._remove_leftovers()
        self.spawn(*self._server)

        def answers() -> bool:
            if not self.is_running():
                raise Failure(f"the engine exited with {self.process.returncode}\n{self.log_tail()}")
            return attempt(*self._ping_command()).returncode == 0

        until("the engine answers", answers, interval_s=0.2)
        return self

    def start_script(self) -> list[str]:
        """Like `start`, as the `setup` of a `namespaces.sandbox`, whose command then finds it in `DOCKER_HOST`."""
        self._remove_leftovers()
        return [
            f"export DOCKER_HOST={shlex.quote(self.url)}",
            f"{shlex.join(self._server)} >>{shlex.quote(str(self.log))} 2>&1 &",
            f"until {shlex.join(self._ping_command())} >/dev/null; do sleep 0.2; done",
        ]

    def run(self, *arguments: object, input: bytes = b"") -> str:
        """Runs the engine's own client. Podman's needs the engine's `/run`."""
        return run(*self.client, *arguments, input=input).strip()

    def succeeds(self, *arguments: object) -> bool:
        return attempt(*self.client, *arguments).returncode == 0

    def ask(self, method: str, path: str) -> Any:
        """Sends a request to its API, and returns the response's JSON, whatever the status."""
        with closing(HTTPConnection("engine")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(REQUEST_TIMEOUT_S)
            connection.sock.connect(str(self.socket))
            connection.request(method, path)
            return json.loads(connection.getresponse().read() or "null")

    def load(self, archive: Path) -> None:
        """Adds an image, as if it had been built there."""
        curl = ["curl", "--silent", "--show-error", "--unix-socket", self.socket]
        upload = ["--request", "POST", "--header", "Content-Type: application/x-tar", "--upload-file", archive]
        answer = run(*curl, *upload, "http://engine/images/load?quiet=1")
        if "Loaded image" not in answer:
            raise Failure(f"the engine in {self.home} has not loaded {archive.name}: {answer}")
