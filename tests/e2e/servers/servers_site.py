"""Fresh servers that boot systemd and `sshd`, and a laptop that has only `ssh` and `quorate`. It needs root.

A server's root is this system's, with its changes on a disk of its own, so they survive a reboot.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from quorate_harness import ROOT, CommandError, Failure, require, run, until
from quorate_harness.namespaces import hidden, isolate_mounts

sys.path += [str(ROOT / "tests" / it) for it in ("bench/compare/applications", "e2e/web", "interop/deployment")]

from booted import MASKED, UNITS, enter_command
from installed import BOOT
from quorate_harness.machines import CLIENT, Lan, ip_of, lan, prepare
from web_site import Acme

__all__ = ["CLIENT", "UNITS", "ip_of", "isolate", "lan"]

COMMAND_TIMEOUT_S = 600
POWER_ON = 'echo 0 >"$2/cgroup.procs"; exec unshare --pid --fork --kill-child --uts --ipc --cgroup sh -c "$3" sh "$1"'
FIRST_UNIT = """[Unit]
Wants=multi-user.target test-sshd.service
[Service]
ExecStart=journalctl --follow --lines=all --output=short-precise
StandardOutput=append:/test/journal
"""
SSHD_UNIT = "[Service]\nRuntimeDirectory=sshd\nExecStart=/usr/sbin/sshd -D -e -f /test/sshd_config\n"
SSHD_CONFIG = "HostKey /test/host\nAuthorizedKeysFile /test/user.pub\nPasswordAuthentication no\nStrictModes no\n"
# The services and containers of this system must not start there.
EMPTIED = (f"{UNITS}/multi-user.target.wants", f"{UNITS}/sockets.target.wants", "var/lib/docker", "var/lib/containerd")


def isolate() -> None:
    """Gives this process its own mounts, so that no server's disk outlasts it. Call it before any thread starts."""
    prepare()
    isolate_mounts()


class Servers:
    """The servers are `s1`, `s2` and so on, with the users root and `ada`, who may run `sudo`."""

    def __init__(self, machines: Lan, binary: Path, cleanup: ExitStack) -> None:
        self.lan = machines
        self.binary = binary
        self.laptop = machines.home / "laptop"
        self._cleanup = cleanup
        self._boots: dict[int, subprocess.Popen[bytes]] = {}
        self.acme = Acme(machines.home, cleanup, ip_of(CLIENT), 80, 443)
        self.acme.dns_answer = ip_of(1)
        self.trust = self.acme.start_acme()
        for key in ("host", "user"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", machines.home / key)
        self.env = self._equip_laptop()

    def _equip_laptop(self) -> dict[str, str]:
        home = self.lan.home
        (self.laptop / "bin").mkdir(parents=True)
        (self.laptop / "known_hosts").write_text(f"10.77.0.* {(home / 'host.pub').read_text()}")
        hosts = "".join(f"Host s{it}\nHostName {ip_of(it)}\n" for it in self.lan.machines)
        settings = f"IdentityFile {home}/user\nUserKnownHostsFile {self.laptop}/known_hosts\n{hosts}"
        (self.laptop / "ssh_config").write_text(settings)
        # `ssh` does not look at HOME.
        script = f'#!/bin/sh\necho >>{self.laptop}/logins\nexec /usr/bin/ssh -F {self.laptop}/ssh_config "$@"\n'
        (self.laptop / "bin/ssh").write_text(script)
        (self.laptop / "bin/ssh").chmod(0o755)
        self._cleanup.enter_context(hidden("/run"))
        path = f"{self.laptop}/bin:{os.environ['PATH']}"
        return {"PATH": path, "HOME": str(self.laptop), "XDG_RUNTIME_DIR": "/run", "USER": "grace"}

    def start_laptop_engine(self) -> None:
        own = self.laptop / "engine"
        self.env["DOCKER_HOST"] = "unix:///run/laptop.sock"
        options: list[str | Path] = [
            "--bridge=none",
            "--iptables=false",
            "--data-root",
            own,
            "--host",
            self.env["DOCKER_HOST"],
        ]
        engine = self.lan.start(CLIENT, "engine", ["dockerd", *options])
        self._cleanup.callback(engine.wait)
        self._cleanup.callback(engine.terminate)
        until("the laptop's engine runs", lambda: self.attempt("docker", "info").returncode == 0)

    def create(self, machine: int, files: Mapping[str, str] | None = None) -> None:
        """Gives a machine an empty disk, and boots it."""
        folder = self.lan.home / f"server{machine}"
        folder.mkdir()
        disk = folder.with_suffix(".disk")
        run("mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", disk, "16G")
        run("mount", "-o", "loop", disk, folder)
        self._cleanup.callback(run, "umount", "--lazy", folder)
        journal = self.lan.log(machine, "journal")
        journal.touch()
        mounts = {place: folder / place.replace("/", "-") for place in EMPTIED}
        for directory in (folder / "work", folder / "root", *mounts.values()):
            directory.mkdir()
        compose = Path(require("docker-compose", "it from conda-forge")).resolve()
        mounts |= {"test/journal": journal, "usr/local/lib/docker/cli-plugins/docker-compose": compose}
        all_ = {place: "" for place, source in mounts.items() if source.is_file()} | {
            "test/quorate-test.service": FIRST_UNIT,
            "test/fstab": "".join(f"{source} /{place} none bind,X-mount.mkdir\n" for place, source in mounts.items()),
            "test/sshd_config": SSHD_CONFIG,
            "test/host": (self.lan.home / "host").read_text(),
            "test/user.pub": (self.lan.home / "user.pub").read_text(),
            "test/acme.crt": self.acme.acme_certificate[0].read_text(),
            f"{UNITS}/test-sshd.service": SSHD_UNIT,
            "etc/hostname": f"s{machine}",
            "etc/hosts": f"127.0.0.1 localhost s{machine}\n",
            "etc/sudoers.d/ada": "ada ALL=(ALL) NOPASSWD: ALL\n",
            "etc/quorate/quorate.env": f"QUORATE_ACME_DIRECTORY={self.acme.acme_url}\nQUORATE_ACME_CA=/test/acme.crt\n",
            "root/.bashrc": "printf 'Welcome, and no line break'\n",
        }
        for name, text in (all_ | {f"{UNITS}/{unit}": "" for unit in MASKED} | dict(files or {})).items():
            (folder / "upper" / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / "upper" / name).write_text(text)
        (folder / "upper/test/host").chmod(0o600)
        self.boot(machine)
        self.on(machine, "useradd --create-home --password '*' ada; usermod --password '*' root")

    def boot(self, machine: int) -> None:
        arguments: list[str | Path] = [self.lan.home / f"server{machine}", self.lan.new_cgroup(), BOOT]
        words: list[str | Path] = ["unshare", "--mount", "sh", "-c", POWER_ON, "sh", *arguments]
        self._boots[machine] = self.lan.start(machine, "boot", words)
        scan = ["ssh-keyscan", "-T", "1", ip_of(machine)]
        until(f"server {machine} has booted", lambda: run(*scan), 120, interval_s=0.5, tolerate=(CommandError,))

    def power_off(self, machine: int) -> None:
        self.lan.kill(machine)
        self._boots[machine].wait()
        self.lan.reset_network(machine)

    def reboot(self, machine: int) -> None:
        self.on(machine, "systemctl poweroff")
        self._boots[machine].wait(COMMAND_TIMEOUT_S)
        self.power_off(machine)
        self.boot(machine)

    def on(self, machine: int, script: str) -> str:
        """Runs a script on a server as its administrator would, without SSH."""
        environment = ["env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root"]
        return run(*enter_command(self._boots[machine].pid), *environment, "sh", "-ec", script)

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
