"""Confines a script that runs a kubelet, which otherwise changes the machine's cgroups, firewall and kernel settings.

The script gets its own processes, mounts, cgroups and network, with no route to the outside.
Run by itself, this module prints what the machine lacks for that.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from quorate_harness import run
from quorate_harness.cgroups import remove_cgroup
from quorate_harness.namespaces import sandbox
from quorate_harness.process import attempt

WORK = "QUORATE_KUBE_WORK"
NAMESPACES = ("net", "uts", "ipc")
HIDDEN = ("/run", "/var/lib", "/var/log", "/dev/shm")
# It follows the move into the new groups, which become its roots.
CGROUP_NAMESPACE = ["unshare", "--cgroup"]
CONTROLLERS = {"cpu", "cpuset", "memory", "pids"}
CGROUPS = Path("/sys/fs/cgroup")
# No namespace covers these. The kubelet sets each one that differs, so it is shown files with the values that it wants.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


@dataclass(frozen=True)
class Hierarchy:
    """A cgroup hierarchy. Version 2 has no `controllers`."""

    controllers: str
    own_group: str

    def parent(self) -> Path:
        """Returns where to create a group. In version 2, a group with processes cannot pass on its controllers."""
        if not self.controllers:
            return CGROUPS
        return self.mount_point() / self.own_group.lstrip("/")

    def mount_point(self) -> Path:
        return CGROUPS / self.controllers.removeprefix("name=")


def hierarchies() -> list[Hierarchy]:
    """Returns those of version 1 if there are any, as the kubelet does."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    found = [Hierarchy(*line.split(":", 2)[1:]) for line in lines]
    return [it for it in found if it.controllers] or found


def obstacle() -> str:
    """Returns why this machine cannot run a kubelet, or nothing."""
    if os.geteuid():
        return "a kubelet needs root"
    # `ip` may not be installed yet, so the sandbox does not set up the network.
    if attempt(*sandbox("uts", "ipc"), *CGROUP_NAMESPACE, "--net", "true").returncode:
        return "a kubelet needs namespaces, which cannot be created"
    if not all(os.access(it.parent(), os.W_OK) for it in hierarchies()):
        return "a kubelet needs cgroups, which cannot be created"
    available = {name for it in hierarchies() for name in it.controllers.split(",") if name}
    if missing := CONTROLLERS - (available or set((CGROUPS / "cgroup.subtree_control").read_text().split())):
        return f"a kubelet needs these cgroup controllers: {', '.join(sorted(missing))}"
    return ""


def create_group(group: Path) -> None:
    group.mkdir()
    # In version 1, a new cpuset has no processors.
    if (group / "cgroup.clone_children").exists() and (group / "cpuset.cpus").exists():
        for name in ["cpuset.cpus", "cpuset.mems"]:
            (group / name).write_text((group.parent / name).read_text())


def kernel_settings() -> dict[str, str]:
    return {name: Path("/proc/sys", name).read_text() for name in KERNEL_SETTINGS}


def run_confined() -> int:
    """Runs this script again in new namespaces and cgroups, removes them, and returns its exit code."""
    if reason := obstacle():
        sys.exit(reason)
    before = kernel_settings()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as cleanup:
        work = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kube-", dir=os.environ.get("XTASK_SCRATCH")))
        groups = [it.parent() / f"quorate-kubernetes-{os.getpid()}" for it in hierarchies()]
        for group in groups:
            create_group(group)
            cleanup.callback(remove_cgroup, group)
        join = [f"echo 0 >'{group}/cgroup.procs'" for group in groups]
        command = [*sandbox(*NAMESPACES, hide=HIDDEN, setup=join), *CGROUP_NAMESPACE, sys.executable, *sys.argv]
        child = cleanup.enter_context(subprocess.Popen(command, env=os.environ | {WORK: work}))
        cleanup.callback(child.kill)
        code = child.wait()
    assert kernel_settings() == before, f"the machine's kernel settings have changed from {before}"
    return code


def protect_kernel() -> None:
    """Leaves only the settings of this network namespace writable."""
    run("mount", "--types", "sysfs", "--read-only", "none", "/sys")
    run("mount", "--bind", "/proc/sys", "/proc/sys")
    run("mount", "--bind", "/proc/sys/net", "/proc/sys/net")
    run("mount", "--options", "remount,bind,ro", "/proc/sys")
    for name, value in KERNEL_SETTINGS.items():
        stand_in = Path("/run", name.replace("/", "."))
        stand_in.write_text(f"{value}\n")
        run("mount", "--bind", stand_in, Path("/proc/sys", name))


def mount_cgroups() -> None:
    """Mounts each hierarchy with the namespace's group as its root."""
    if hierarchies()[0].controllers:
        run("mount", "--types", "tmpfs", "none", CGROUPS)
        for it in hierarchies():
            options = f"none,{it.controllers}" if it.controllers.startswith("name=") else it.controllers
            run("mount", "--mkdir", "--types", "cgroup", "--options", options, "none", it.mount_point())
        return
    run("mount", "--types", "cgroup2", "none", CGROUPS)
    create_group(CGROUPS / "system")
    for process in (CGROUPS / "cgroup.procs").read_text().split():
        (CGROUPS / "system/cgroup.procs").write_text(process)


def enter() -> Path:
    """Returns a temporary directory, in a confined copy of this script. The original ends with that copy."""
    if WORK not in os.environ:
        sys.exit(run_confined())
    protect_kernel()
    mount_cgroups()
    # The kubelet requires it. The mounts were made private first, so nothing reaches the machine.
    run("mount", "--make-rshared", "/")
    return Path(os.environ[WORK])


if __name__ == "__main__":
    print(obstacle())
