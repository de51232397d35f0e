"""Machines that boot a real systemd. They need root.

A machine's root is this system's, with changes of its own. All of its processes, including systemd and containers, are
in its network namespace, so the faults of a `Lan` reach them.
"""

import shutil
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Literal

from .cgroups import new_cgroup, remove_cgroup
from .machines import Lan
from .process import Process
from .waiting import Failure, until

BOOT_SCRIPT = Path(__file__).with_name("boot.sh")
UNITS = "etc/systemd/system"
JOURNAL_UNIT = """[Unit]
Wants={wants}
[Service]
ExecStart=journalctl --follow --lines=all --output=short-precise
StandardOutput=append:/test/journal
"""
COMMAND_UNIT = """[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart={command}
ExecStopPost=/bin/sh -c 'echo "$SERVICE_RESULT" >/test/result'
StandardOutput=append:/test/output
StandardError=append:/test/output
TimeoutStartSec=infinity
"""
START_TIMEOUT_S = 60


def _write_root(folder: Path, first_unit: str, files: Mapping[str, str], mounts: Mapping[str, Path]) -> None:
    # A file can only be mounted over a file.
    contents = {place: "" for place, source in mounts.items() if source.is_file()}
    contents["test/quorate-test.service"] = first_unit
    contents["test/fstab"] = "".join(f"{source} /{place} none bind,X-mount.mkdir\n" for place, source in mounts.items())

    for name, text in {**contents, **files}.items():
        (folder / "upper" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "upper" / name).write_text(text)


def write_root(folder: Path, journal: Path, wants: str, files: Mapping[str, str], mounts: Mapping[str, Path]) -> None:
    """Writes to `folder` how a machine's root differs from this system's. The machine starts the units in `wants`."""
    journal.touch()
    _write_root(folder, JOURNAL_UNIT.format(wants=wants), files, {**mounts, "test/journal": journal})


def power_on_command(changes: Literal["memory", "disk"], folder: Path, cgroup: Path) -> list[str | Path]:
    """Returns the command that boots the root in `folder`. `namespaces.enter_command` takes its process."""
    return ["sh", BOOT_SCRIPT, changes, folder, cgroup]


def boot_command(lan: Lan, machine: int, files: Mapping[str, str], volumes: Mapping[str, Path]) -> list[str | Path]:
    """Returns the command that boots a machine and starts its `quorate.service`. Only `volumes` survive a kill."""
    folder = lan.home / f"machine{machine}"
    shutil.rmtree(folder, ignore_errors=True)
    write_root(folder, lan.log(machine, "journal"), "quorate.service", files, volumes)
    return power_on_command("memory", folder, lan.new_cgroup())


def run_booted(shared: Path, command: str, timeout_s: float) -> bool:
    """Runs a command as a unit, on a machine that has only loopback, and `shared` as `/test`. Prints its output.

    Raises `Failure` if the command fails. Returns false if systemd cannot be the first process here.
    """
    output, result = shared / "output", shared / "result"
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        _write_root(folder, COMMAND_UNIT.format(command=command), {}, {"test": shared})
        cgroup = new_cgroup()
        cleanup.callback(remove_cgroup, cgroup)
        machine = Process(folder / "boot.log").spawn("unshare", "--net", *power_on_command("memory", folder, cgroup))
        cleanup.callback(machine.kill)

        with suppress(Failure):
            until("the unit starts", lambda: output.exists() or not machine.is_running(), START_TIMEOUT_S)
        if not output.exists():
            print(f"NOT RUN: systemd does not start in namespaces here: {machine.log.read_text()}")
            return False

        def outcome() -> str:
            written = result.read_text().strip() if result.exists() else ""
            return written or ("" if machine.is_running() else "systemd ended first")

        try:
            ending = until(f"`{command}` ends", outcome, timeout_s, interval_s=0.2)
        finally:
            print(output.read_text(errors="replace"), end="", flush=True)
    if ending != "success":
        raise Failure(f"`{command}` has failed: {ending}")
    return True
