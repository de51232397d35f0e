"""Three machines with a container engine each, on which Compose projects are deployed. It needs root.

Compose must be on the PATH as `docker-compose`, or be a plugin of Docker's client.
"""

import hashlib
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import threading
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from quorate_harness import ROOT, Failure, run, until
from quorate_harness.machines import Lan, ip_of

sys.path.append(str(ROOT / "tests/e2e/deploys"))

from deploy_images import ARCHITECTURES
from deploy_site import HOST, REQUEST_TIMEOUT_S, Site, lan, prepare

__all__ = ["HOST", "Lan", "ip_of", "lan", "prepare"]

COMMAND_TIMEOUT_S = 600
BUSYBOX = Path("/bin/busybox")


def request(
    machine: int, method: str, path: str, body: bytes | None, headers: Mapping[str, str], port: int = 80
) -> tuple[int, bytes]:
    """Sends a request to a machine as a load balancer that terminates TLS would."""
    with closing(HTTPConnection(ip_of(machine), port, timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request(method, path, body, {"Host": HOST, "X-Forwarded-Proto": "https", **headers})
        response = connection.getresponse()
        return response.status, response.read()


def _add(archive: tarfile.TarFile, name: str, contents: bytes | None, mode: int, owner: int = 0) -> None:
    header = tarfile.TarInfo(name.lstrip("/"))
    header.type = tarfile.DIRTYPE if contents is None else tarfile.REGTYPE
    header.size = len(contents or b"")
    header.mode = mode
    header.uid = header.gid = owner
    archive.addfile(header, io.BytesIO(contents or b""))


def write_busybox_image(
    path: Path, tags: Sequence[str], config: Mapping[str, Any], files: Mapping[str, bytes | None], owner: int = 0
) -> Path:
    """Writes an image with busybox and `files`, which belong to `owner`. One without contents is a directory."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        _add(archive, "tmp", None, 0o1777)
        _add(archive, "bin/busybox", BUSYBOX.read_bytes(), 0o755)
        for applet in set(run(BUSYBOX, "--list").split()) - {"busybox"}:
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            archive.addfile(link)
        for name, contents in files.items():
            _add(archive, name, contents, 0o755, owner)
    digest = hashlib.sha256(layer.getvalue()).hexdigest()
    settings = {
        "architecture": ARCHITECTURES[run("uname", "-m").strip()],
        "os": "linux",
        "config": {"Env": ["PATH=/usr/local/bin:/bin"], **config},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    encoded = json.dumps(settings).encode()
    name = f"{hashlib.sha256(encoded).hexdigest()}.json"
    manifest = [{"Config": name, "RepoTags": list(tags), "Layers": [f"{digest}.tar"]}]
    with tarfile.open(path, "w") as archive:
        _add(archive, f"{digest}.tar", layer.getvalue(), 0o644)
        _add(archive, name, encoded, 0o644)
        _add(archive, "manifest.json", json.dumps(manifest).encode(), 0o644)
    return path


class StackSite(Site):
    def __init__(self, machines: Lan, binary: Path, engine: str) -> None:
        super().__init__(machines, binary, engine)
        self._closed = threading.Event()
        if engine == "podman":
            threading.Thread(target=self._run_health_checks, daemon=True).start()

    def close(self) -> None:
        self._closed.set()

    def socket_of(self, machine: int) -> Path:
        return self.engines[machine].socket

    def ask_engine(self, machine: int, method: str, path: str) -> Any:
        return self.engines[machine].ask(method, path)

    def _run_health_checks(self) -> None:
        """Stands in for the timers that Podman asks systemd for."""
        while not self._closed.wait(1):
            for machine in self.lan.machines:
                # The machine may be down.
                with suppress(OSError, HTTPException, ValueError, TypeError):
                    for container in self.ask_engine(machine, "GET", "/containers/json"):
                        self.ask_engine(machine, "GET", f"/v4.0.0/libpod/containers/{container['Id']}/healthcheck")

    def containers(self, machine: int, app: str) -> dict[str, dict[str, Any]]:
        """Returns what the engine knows of the containers of a stack, by their services."""
        found = {}
        for listed in self.ask_engine(machine, "GET", "/containers/json?all=true"):
            if listed["Labels"].get("quorate.stack", "").startswith(f"quorate-{app}-"):
                service = listed["Labels"].get("com.docker.compose.service")
                found[service] = self.ask_engine(machine, "GET", f"/containers/{listed['Id']}/json")
        return found

    def attempt(
        self, machine: int, *words: str | Path, cwd: Path | None = None, text: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Runs `quorate` on a machine, with `text` as its input."""
        return self._attempt(machine, [self._binary, "--data", self.data(machine), *words], cwd, text)

    def _attempt(
        self, machine: int, words: Sequence[str | Path], cwd: Path | None, text: str = ""
    ) -> subprocess.CompletedProcess[str]:
        env = {**os.environ, "DOCKER_HOST": self.engines[machine].url}
        with self.lan.inside(machine):
            return subprocess.run(
                words,
                cwd=cwd,
                env=env,
                input=text,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_S,
                check=False,
            )

    def must(self, machine: int, *words: str | Path, cwd: Path | None = None) -> str:
        """Returns all that a `quorate` command has printed, and fails if it has."""
        return _printed(self.attempt(machine, *words, cwd=cwd))

    def compose(self, machine: int, directory: Path, *words: str) -> str:
        """Runs plain Compose."""
        binary = shutil.which("docker-compose")
        return _printed(self._attempt(machine, [*([binary] if binary else ["docker", "compose"]), *words], directory))

    def status_of(self, machine: int, app: str) -> dict[str, Any]:
        status: dict[str, Any] = json.loads(self.attempt(machine, "--json", "app", "status", app).stdout or "{}")
        return status

    def primary(self, app: str, asking: int = 1, standbys: int = 2, timeout_s: float = 180) -> int:
        """Waits until a stack is ready, and `standbys` nodes could take over. Returns its machine."""

        def holder() -> int | None:
            status = self.status_of(asking, app)
            states = [it["state"] for it in status.get("instances", [])]
            copies = [copy["state"] for it in status.get("databases", []) for copy in it["copies"]]
            if "ready" not in states or min(states.count("standing_by"), copies.count("in_sync")) < standbys:
                return None
            return self.machine_of(status["instances"][states.index("ready")]["node"])

        try:
            return until(f"{app} is ready", holder, timeout_s, interval_s=0.3)
        except Failure as failure:
            status = self.attempt(asking, "app", "status", app).stdout
            raise Failure(f"{failure}\n{status}{self.attempt(asking, 'app', 'logs', app).stdout[-3000:]}") from failure


def _printed(done: subprocess.CompletedProcess[str]) -> str:
    if done.returncode != 0:
        raise Failure(f"`{' '.join(map(str, done.args))}` ended with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout + done.stderr
