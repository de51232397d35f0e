"""Clusters whose machines each boot a real systemd, which starts the node. Only their volumes survive a kill."""

from collections.abc import Sequence
from pathlib import Path

from quorate_harness import ROOT, must
from quorate_harness.boot import UNITS, boot_command
from quorate_harness.cluster import Cluster
from quorate_harness.machines import ip_of
from quorate_harness.namespaces import enter_command

DATA = Path("/var/lib/quorate")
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
