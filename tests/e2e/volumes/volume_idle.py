"""Measures what an idle application with an empty volume costs on three nodes. It needs root and an optimised build.

Each node has a disk of its own, so the figures for a disk include its file system's journal, and no other writer.
"""

import argparse
import json
import os
import time
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path

from quorate_harness import Failure, report, run, until
from volume_site import Lan, Site, isolate, machines

PROGRAM = ["sleep", "infinity"]
# Time for the file systems to write what a start has left in memory: the kernel waits up to 35 s.
SETTLE_S = 40
DAY_S = 86_400
MB = 1_000_000
SECTOR_BYTES = 512


@dataclass
class Cost:
    memory_mb: float
    threads: float
    processes: float
    core_percent: float
    daily_mb: float
    flushes_per_minute: float


# The name and the unit of each field of `Cost`.
LABELS = [
    ("memory (PSS) on all nodes", "MB"),
    ("threads on all nodes", ""),
    ("processes on all nodes", ""),
    ("CPU on all nodes", "% of a core"),
    ("writes to each disk", "MB a day"),
    ("flushes of each disk", "a minute"),
]


def add_disks(lan: Lan) -> None:
    for machine in lan.machines:
        disk, data = lan.home / f"{machine}.disk", lan.home / f"n{machine}"
        data.mkdir()
        run("mkfs.ext4", "-q", "-E", "lazy_journal_init=1", disk, "20G")
        run("mount", "-o", "loop,noinit_itable", disk, data)


def disk_counters(site: Site) -> tuple[int, int]:
    """Returns the bytes written to all nodes' disks, and their flushes."""
    devices = [site.data(machine).stat().st_dev for machine in site.lan.machines]
    rows = [Path(f"/sys/dev/block/{os.major(it)}:{os.minor(it)}/stat").read_text().split() for it in devices]
    return sum(int(row[6]) for row in rows) * SECTOR_BYTES, sum(int(row[15]) for row in rows)


def own_processes(site: Site) -> list[Path]:
    """Returns the directories in `/proc` of the nodes and their helper processes, without the programs."""
    found = []
    for machine in site.lan.machines:
        for process in site.lan.processes(machine):
            with suppress(OSError):
                if Path(f"/proc/{process}/comm").read_text().strip() != PROGRAM[0]:
                    found.append(Path(f"/proc/{process}"))
    return sorted(found)


def total(processes: list[Path], file: str, field: str) -> int:
    lines = [line for process in processes for line in (process / file).read_text().splitlines()]
    return sum(int(line.split()[1]) for line in lines if line.startswith(field))


def cpu_seconds(processes: list[Path]) -> float:
    rows = [(process / "stat").read_text().rpartition(") ")[2].split() for process in processes]
    return sum(int(row[11]) + int(row[12]) for row in rows) / os.sysconf("SC_CLK_TCK")


def measure(site: Site, seconds: float) -> Cost:
    time.sleep(SETTLE_S)
    processes = own_processes(site)
    began, cpu, (written, flushes) = time.monotonic(), cpu_seconds(processes), disk_counters(site)
    time.sleep(seconds)
    if own_processes(site) != processes:
        raise Failure("a process has started or ended, so the nodes were not idle: measure on a quiet machine")

    took, (written_after, flushes_after) = time.monotonic() - began, disk_counters(site)
    disks = len(site.lan.machines)
    return Cost(
        memory_mb=total(processes, "smaps_rollup", "Pss:") * 1024 / MB,
        threads=total(processes, "status", "Threads:"),
        processes=len(processes),
        core_percent=(cpu_seconds(processes) - cpu) / took * 100,
        daily_mb=(written_after - written) / disks / took * DAY_S / MB,
        flushes_per_minute=(flushes_after - flushes) / disks / took * 60,
    )


def add_application(site: Site, name: str) -> None:
    """Applies an application with the default settings, and waits until all three replicas are in sync."""
    file = site.lan.home / f"{name}.toml"
    file.write_text(f'name = "{name}"\nrun = {json.dumps(PROGRAM)}\nvolume.data.path = "data"\n')
    site.run(1, "app", "apply", file)

    def is_settled() -> bool:
        status = json.loads(site.attempt(1, "app", "status", name, "--json").stdout or "{}")
        states = [it["state"] for it in status.get("instances", [])]
        copies = [copy["state"] for it in status.get("databases", []) for copy in it["copies"]]
        return "ready" in states and copies.count("in_sync") == 2

    until(f"{name} is ready, and its copies are in sync", is_settled, timeout_s=120, interval_s=0.25)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--applications", type=int, default=30)
    parser.add_argument("--seconds", type=float, default=60, help="the duration of each measurement")
    options = parser.parse_args()
    if options.applications < 1 or options.seconds <= 0:
        parser.error("--applications and --seconds must be positive")
    isolate()

    with machines("idle") as lan:
        add_disks(lan)
        # Other processes of the same file would take a share of its pages.
        binary = lan.home / "quorate"
        run("cp", "--", options.binary, binary)
        site = Site(lan, binary)
        empty = measure(site, options.seconds)
        for number in range(options.applications):
            add_application(site, f"idle-{number}")
        full = measure(site, options.seconds)

    for (name, unit), without, with_all in zip(LABELS, astuple(empty), astuple(full), strict=True):
        report(name, "no application", without, unit)
        report(name, f"each of {options.applications}", (with_all - without) / options.applications, unit)


if __name__ == "__main__":
    main()
