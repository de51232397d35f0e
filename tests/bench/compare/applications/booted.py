"""Clusters whose machines each boot a real systemd, which starts the node.

A machine's root is this system's, with changes in memory. Only its volumes survive a kill. All of its processes,
including systemd and containers, are in its network namespace, so the faults of a `Lan` reach them.
"""

import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from quorate_harness import ROOT, must
from quorate_harness.cluster import Cluster
from quorate_harness.machines import Lan, ip_of

sys.path.append(str(ROOT / "tests/interop/deployment"))
from installed import BOOT

DATA = Path("/var/lib/quorate")
UNITS = "etc/systemd/system"
# These would change the shared kernel, or start maintenance jobs.
MASKED = ("systemd-sysctl.service", "systemd-binfmt.service", "systemd-modules-load.service", "timers.target")
POWER_ON = """set -e
echo 0 >"$2/cgroup.procs"
mount -t tmpfs none "$1/memory"
mkdir "$1/memory/work" "$1/memory/root"
cp -a "$1/files" "$1/memory/upper"
exec unshare --pid --fork --kill-child --uts --ipc --cgroup sh -c "$3" sh "$1/memory"
"""
# The unit that `BOOT` starts.
FIRST_UNIT = """[Unit]
Wants=quorate.service
[Service]
ExecStart=journalctl --follow --lines=all --output=short-precise
StandardOutput=append:/test/journal
"""
# From "Virtual IP" in docs/guides/applications.md.
VIRTUAL_IP = """[Service]
PrivateUsers=no
AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW
RestrictAddressFamilies=AF_PACKET
"""
NODE_AS_ROOT = f"""[Unit]
Wants=podman.socket
[Service]
Type=notify
ExecStart=/usr/bin/quorate up
Environment=QUORATE_DATA={DATA} QUORATE_CONFIG=/etc/quorate/quorate.toml
KillMode=mixed
"""
# The host may have no cgroup v2 controllers to delegate.
CONTAINERS_CONF = '[engine]\ncgroup_manager = "cgroupfs"\n[containers]\ncgroups = "disabled"\n'


def boot_command(lan: Lan, machine: int, files: dict[str, str], volumes: dict[str, Path]) -> list[str | Path]:
    """Prepares a machine's root with these files and mounts, and returns the command that boots it."""
    folder = lan.home / f"machine{machine}"
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "memory").mkdir(parents=True)
    journal = lan.log(machine, "journal")
    journal.touch()
    mounts = (volumes | {"test/journal": journal}).items()
    files = files | {place: "" for place, source in mounts if source.is_file()}
    files["test/quorate-test.service"] = FIRST_UNIT
    files["test/fstab"] = "".join(f"{source} /{place} none bind,X-mount.mkdir\n" for place, source in mounts)
    # An empty unit file masks the unit.
    for name, text in (files | {f"{UNITS}/{unit}": "" for unit in MASKED}).items():
        (folder / "files" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "files" / name).write_text(text)
    return ["unshare", "--mount", "sh", "-c", POWER_ON, "sh", folder, lan.new_cgroup(), BOOT]


def enter_command(boot_pid: int) -> list[str]:
    """Returns the prefix that runs a command on the machine that this process has booted."""
    systemd = Path(f"/proc/{boot_pid}/task/{boot_pid}/children").read_text().strip()
    return ["nsenter", "--all", "--target", systemd]


class Booted(Cluster):
    """Subclasses provide `quorate.service`."""

    def files(self, machine: int) -> dict[str, str]:
        """Returns the files to add to a machine's root."""
        return {"etc/quorate/quorate.toml": f'apps = true\nlisten = "{ip_of(machine)}:4470"\n'}

    def volumes(self, machine: int) -> dict[str, Path]:
        """Returns a machine's mount points and their sources."""
        self.data(machine).mkdir(mode=0o700, exist_ok=True)
        return {"var/lib/quorate": self.data(machine), "usr/bin/quorate": self._binary}

    def command(self, machine: int) -> list[str | Path]:
        return boot_command(self.lan, machine, self.files(machine), self.volumes(machine))

    def execute(self, machine: int, *words: str | Path) -> str:
        """Runs a command on a machine, as root."""
        return must(*enter_command(self._nodes[machine].pid), *words)

    def stop_nodes(self) -> None:
        for machine in self.lan.machines:
            self.execute(machine, "systemctl", "stop", "quorate")


class Packaged(Booted):
    """Nodes run under the packaged unit, as its user."""

    def files(self, machine: int) -> dict[str, str]:
        return super().files(machine) | {
            f"{UNITS}/quorate.service": (ROOT / "runtime-tokio/packaging/quorate.service").read_text(),
            f"{UNITS}/quorate.service.d/override.conf": VIRTUAL_IP,
            "etc/sysusers.d/quorate.conf": f"u quorate - - {DATA}\n",
        }

    def apply(self, program: Sequence[str | Path], lines: Sequence[str]) -> None:
        # Root has prepared the program's first files.
        self.execute(1, "chown", "-R", "quorate:", DATA / "apps")
        super().apply(program, lines)


class Podman(Booted):
    """Nodes run as root, and the program in a container. Its image is made of the directory `image` in the home."""

    def files(self, machine: int) -> dict[str, str]:
        return super().files(machine) | {
            f"{UNITS}/quorate.service": NODE_AS_ROOT,
            "etc/containers/containers.conf": CONTAINERS_CONF,
        }

    def volumes(self, machine: int) -> dict[str, Path]:
        storage, image = self.lan.home / f"containers{machine}", self.lan.home / "image"
        storage.mkdir(exist_ok=True)
        image.mkdir(exist_ok=True)
        return super().volumes(machine) | {"var/lib/containers": storage, "test/image": image}

    def workload(self, words: str) -> str:
        return f'image = "shop:1"\nargs = {words}'

    def apply(self, program: Sequence[str | Path], lines: Sequence[str]) -> None:
        for machine in self.lan.machines:
            self.execute(machine, "sh", "-c", "tar --create --directory /test/image . | podman import - shop:1")
        super().apply(program, lines)
