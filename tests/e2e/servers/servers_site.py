"""Fresh servers, an ACME server, and a laptop that has only `ssh` and `quorate`. It needs root."""

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from quorate_harness import ROOT, Failure, require
from quorate_harness.boot import UNITS
from quorate_harness.engines import Engine
from quorate_harness.machines import CLIENT, Lan, ip_of, lan, prepare
from quorate_harness.namespaces import hidden, isolate_mounts
from quorate_harness.servers import BootedServers

sys.path.append(str(ROOT / "tests/e2e/web"))

from web_site import Acme

__all__ = ["CLIENT", "UNITS", "ip_of", "isolate", "lan"]

COMMAND_TIMEOUT_S = 600


def isolate() -> None:
    """Gives this process its own mounts, so that no server's disk outlasts it. Call it before any thread starts."""
    prepare()
    isolate_mounts()


class Servers(BootedServers):
    """The servers have the users root and `ada`, who may run `sudo`."""

    def __init__(self, machines: Lan, binary: Path, cleanup: ExitStack) -> None:
        super().__init__(machines, cleanup)
        self.binary = binary
        self.laptop = machines.home / "laptop"
        self.acme = Acme(machines.home, cleanup, ip_of(CLIENT), 80, 443)
        self.acme.dns_answer = ip_of(1)
        self.trust = self.acme.start_acme()
        self.env = self._equip_laptop()

    def _equip_laptop(self) -> dict[str, str]:
        (self.laptop / "bin").mkdir(parents=True)
        (self.laptop / "known_hosts").write_text(f"10.77.0.* {self.host_key.with_suffix('.pub').read_text()}")
        hosts = "".join(f"Host s{it}\nHostName {ip_of(it)}\n" for it in self.lan.machines)
        settings = f"IdentityFile {self.user_key}\nUserKnownHostsFile {self.laptop}/known_hosts\n{hosts}"
        (self.laptop / "ssh_config").write_text(settings)
        # `ssh` does not look at HOME.
        script = f'#!/bin/sh\necho >>{self.laptop}/logins\nexec /usr/bin/ssh -F {self.laptop}/ssh_config "$@"\n'
        (self.laptop / "bin/ssh").write_text(script)
        (self.laptop / "bin/ssh").chmod(0o755)
        self._cleanup.enter_context(hidden("/run"))
        path = f"{self.laptop}/bin:{os.environ['PATH']}"
        return {"PATH": path, "HOME": str(self.laptop), "XDG_RUNTIME_DIR": "/run", "USER": "grace"}

    def start_laptop_engine(self) -> None:
        engine = self._cleanup.enter_context(Engine("docker", self.lan.home / "laptop-engine"))
        self.env["DOCKER_HOST"] = engine.start().url

    def create(self, machine: int, files: Mapping[str, str] | None = None) -> None:
        """Gives a machine an empty disk, and boots it."""
        compose = Path(require("docker-compose", "it from conda-forge")).resolve()
        usual = {
            "test/acme.crt": self.acme.acme_certificate[0].read_text(),
            "etc/sudoers.d/ada": "ada ALL=(ALL) NOPASSWD: ALL\n",
            "etc/quorate/quorate.env": f"QUORATE_ACME_DIRECTORY={self.acme.acme_url}\nQUORATE_ACME_CA=/test/acme.crt\n",
            "root/.bashrc": "printf 'Welcome, and no line break'\n",
        }
        self.install(machine, {**usual, **(files or {})}, {"usr/local/lib/docker/cli-plugins/docker-compose": compose})

        self.boot(machine)
        self.on(machine, "useradd --create-home --password '*' ada; usermod --password '*' root")

    def attempt(self, *words: str | Path, cwd: Path | None = None, text: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a program on the laptop."""
        words = (self.binary, *words[1:]) if words[0] == "quorate" else words
        return subprocess.run(
            words,
            cwd=cwd or self.laptop,
            env=self.env,
            input=text,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )

    def must(self, *words: str | Path, cwd: Path | None = None, text: str = "") -> str:
        """Returns all that a program on the laptop has printed, and fails if it has."""
        done = self.attempt(*words, cwd=cwd, text=text)
        if done.returncode != 0:
            raise Failure(f"`{' '.join(map(str, words))}` ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def project(self, source: Path) -> Path:
        return Path(shutil.copytree(source, self.laptop / source.name))
