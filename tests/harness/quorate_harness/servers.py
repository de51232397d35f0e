"""Fresh servers that boot systemd and `sshd`. They need root, and `namespaces.isolate_mounts`."""

import os
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from .boot import UNITS, power_on_command, write_root
from .machines import Lan, ip_of
from .namespaces import enter_command
from .process import STEP_TIMEOUT_S, CommandError, run
from .waiting import until

SSHD_UNIT = "[Service]\nRuntimeDirectory=sshd\nExecStart=/usr/sbin/sshd -D -e -f /test/sshd_config\n"
SSHD_CONFIG = "HostKey /test/host\nAuthorizedKeysFile /test/user.pub\nPasswordAuthentication no\nStrictModes no\n"
# The services and containers of this system must not start there.
EMPTIED = (f"{UNITS}/multi-user.target.wants", f"{UNITS}/sockets.target.wants", "var/lib/docker", "var/lib/containerd")
BOOT_TIMEOUT_S = 120


def _lift_dirty_limit(mount_point: Path) -> None:
    """A killed machine's volume leaves its limit of dirty pages on the loop device, where it would stall a boot."""
    device = mount_point.stat().st_dev
    settings = Path(f"/sys/class/bdi/{os.major(device)}:{os.minor(device)}")
    (settings / "max_ratio").write_text("100")
    # It exists from Linux 6.2.
    if (settings / "strict_limit").exists():
        (settings / "strict_limit").write_text("0")


class BootedServers:
    """The machines of a `Lan` as the servers `s1`, `s2` and so on. Each has a disk, so its changes survive a reboot.

    All have `host_key`, and let every user log in with `user_key`.
    """

    def __init__(self, lan: Lan, cleanup: ExitStack) -> None:
        self.lan = lan
        self.host_key = lan.home / "host"
        self.user_key = lan.home / "user"
        self._cleanup = cleanup
        self._boots: dict[int, subprocess.Popen[bytes]] = {}
        for key in (self.host_key, self.user_key):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)

    def _folder(self, machine: int) -> Path:
        return self.lan.home / f"server{machine}"

    def install(self, machine: int, files: Mapping[str, str], mounts: Mapping[str, Path]) -> None:
        """Gives a machine a new disk with these files, and these mounts of this system's."""
        folder = self._folder(machine)
        folder.mkdir()
        disk = folder.with_suffix(".disk")
        run("mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", disk, "16G")
        run("mount", "-o", "loop", disk, folder)
        self._cleanup.callback(run, "umount", "--lazy", folder)
        _lift_dirty_limit(folder)

        emptied = {place: folder / place.replace("/", "-") for place in EMPTIED}
        for directory in emptied.values():
            directory.mkdir()
        basics = {
            "test/sshd_config": SSHD_CONFIG,
            "test/host": self.host_key.read_text(),
            "test/user.pub": self.user_key.with_suffix(".pub").read_text(),
            f"{UNITS}/test-sshd.service": SSHD_UNIT,
            "etc/hostname": f"s{machine}",
            "etc/hosts": f"127.0.0.1 localhost s{machine}\n",
        }
        wants = "multi-user.target test-sshd.service"
        write_root(folder, self.lan.log(machine, "journal"), wants, {**basics, **files}, {**emptied, **mounts})
        (folder / "upper/test/host").chmod(0o600)

    def boot(self, machine: int) -> None:
        command = power_on_command("disk", self._folder(machine), self.lan.new_cgroup())
        self._boots[machine] = self.lan.start(machine, "boot", command)

        scan = ["ssh-keyscan", "-T", "1", ip_of(machine)]
        what = f"server {machine} has booted"
        until(what, lambda: run(*scan), BOOT_TIMEOUT_S, interval_s=0.5, tolerate=(CommandError,))

    def power_off(self, machine: int) -> None:
        self.lan.kill(machine)
        self._boots[machine].wait()
        self.lan.reset_network(machine)

    def reboot(self, machine: int) -> None:
        self.on(machine, "systemctl poweroff")
        self._boots[machine].wait(STEP_TIMEOUT_S)
        self.power_off(machine)
        self.boot(machine)

    def on(self, machine: int, script: str) -> str:
        """Runs a script on a server as its administrator would, without SSH."""
        environment = ["env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root"]
        return run(*enter_command(self._boots[machine].pid), *environment, "sh", "-ec", script)
