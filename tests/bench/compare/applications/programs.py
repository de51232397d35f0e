#!/usr/bin/env python3
"""Runs third-party SQLite programs under load while their machine is killed, partitioned and paused.

    cargo xtask python tests/bench/compare/applications/programs.py BINARY [--rounds N] [--only NAME]

Each runs as a singleton with a database (`copies = 2`), an address and `ttl = "3s"` on three machines, which are
network namespaces. A round has each fault once, at the machine that has the program then, and takes some 40 seconds for
each program. After each fault all writes that were ever acknowledged are read back through the program; an upload
is downloaded after the next fault and in the end. Finally each machine's file gets `PRAGMA integrity_check`.

| fault | is, until another machine answers and the lease is over |
|---|---|
| killed | its cable is out, and all its processes are killed |
| cut off | its cable is out |
| split off | it reaches no other machine, but the client keeps writing to it |
| paused | all its processes are halted by SIGSTOP, and later resumed |

It prints a table in Markdown, and ends with 1 if an acknowledged write is lost, if two machines had the address at
once, or if a file is damaged. The last column counts faults that followed a warning about commits that did not wait.

Needs root, `ip`, `npm`, `micromamba`, and `apt-get` with its lists. The programs are installed into
`target/compare-applications`, and the last run's logs are in `target/machines`. A killed machine keeps what its system
has not yet written, so this is no test of lost power.

For `fossil-podman` and `django-systemd` each machine boots systemd, also after a kill. They need systemd, podman
and cgroup v2, and a checkout on the root file system, outside `/home`, `/root` and `/tmp`, which the unit hides.
"""

import argparse
import re
import shutil
import sqlite3
import sys
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from client import Writer, median_and_longest, writing
from quorate_harness import Failure, until
from quorate_harness.cluster import NAME, WITH_ADDRESS, Cluster, singleton, wait_at_random
from quorate_harness.figures import progress
from quorate_harness.machines import lan, prepare
from real_programs import Datasette, Fossil, FossilInContainer, Isso, PowerDns, Program, Soul
from uploads import Filepond, FilepondInService, Gitea

PROGRAMS: dict[str, type[Program]] = {
    "powerdns": PowerDns,
    "isso": Isso,
    "datasette": Datasette,
    "fossil": Fossil,
    "soul": Soul,
    "django": Filepond,
    "gitea": Gitea,
    "fossil-podman": FossilInContainer,
    "django-systemd": FilepondInService,
}
TTL = 3
FAULTS = ("killed", "cut off", "split off", "paused")
# Text in `app status` that warns that commits do not wait for replicas.
WARNING = "the writer did not wait"
COLUMNS = (
    "program",
    "faults",
    "acknowledged writes",
    "lost",
    "until writes resume: median, longest",
    "two with the address",
    "integrity",
    "`app status` warns",
)
HEAD = f"| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|"


@dataclass
class Outcome:
    acknowledged: int = 0
    lost: set[int] = field(default_factory=set)
    outages: list[float] = field(default_factory=list)
    two_holders: float = 0
    damage: list[str] = field(default_factory=list)
    warnings: int = 0


def mark_of(number: int) -> str:
    return f"mark{number}end"


def missing(read: Callable[[], str], writer: Writer) -> set[int]:
    acknowledged = {it.number for it in list(writer.acknowledged)}
    return acknowledged - set(map(int, re.findall(r"mark(\d+)end", read())))


def end_of_silence(writer: Writer, since: float) -> float:
    """Returns the end of the longest gap between acknowledgements. In-flight writes may complete before the gap."""
    times = [since, *sorted(it.answered for it in writer.acknowledged if it.answered > since)]
    return max(pairwise(times), key=lambda pair: pair[1] - pair[0])[1]


def suffer(fault: str, cluster: Cluster, holder: int, writer: Writer) -> float:
    """Injects a fault on a machine and then heals it. Returns the seconds until writes were acknowledged again."""
    machines = cluster.lan
    strikes, mends = {
        "killed": ([machines.pull_cable, machines.kill], [machines.plug_cable, cluster.start]),
        "cut off": ([machines.pull_cable], [machines.plug_cable]),
        "split off": ([machines.split], [machines.heal]),
        "paused": ([machines.pause], [machines.resume]),
    }[fault]
    started = time.monotonic()
    for strike in strikes:
        strike(holder)
    until("another machine has the address", lambda: machines.last_with_address() != holder)
    writer.first_after(time.monotonic())
    outage = end_of_silence(writer, started) - started
    time.sleep(max(0, started + TTL + 1 - time.monotonic()))
    for mend in mends:
        mend(holder)
    return outage


def integrity(database: Path) -> str:
    try:
        with closing(sqlite3.connect(f"{database.as_uri()}?mode=rw", uri=True)) as connection:
            return "; ".join(row[0] for row in connection.execute("PRAGMA integrity_check"))
    except sqlite3.Error as error:
        return str(error)


def try_out(name: str, program: Program, binary: Path, rounds: int, pause: float) -> Outcome:
    outcome = Outcome()
    with lan(name) as machines:
        cluster = program.cluster(machines, binary)
        command = program.prepare(cluster.database(1), machines.home)
        cluster.apply(command, [*singleton(TTL), WITH_ADDRESS, *program.settings])
        try:
            holder = cluster.settled()
            program.begin()
            with writing(lambda number: program.write(mark_of(number)), max(pause, program.pause)) as writer:
                for fault in FAULTS * rounds:
                    writer.first_after(time.monotonic())
                    wait_at_random()
                    outcome.warnings += WARNING in cluster.status_text(holder)
                    outcome.outages.append(suffer(fault, cluster, holder, writer))
                    before, holder = holder, cluster.settled(cluster.other_than(holder))
                    outcome.lost |= missing(program.read, writer)
                    progress(
                        f"{name}: machine {before} {fault}, {holder} resumes after {outcome.outages[-1]:.2f} s; "
                        f"{len(outcome.lost)} of {len(writer.acknowledged)} writes are lost"
                    )
            outcome.lost |= missing(program.read_all, writer)
            outcome.acknowledged = len(writer.acknowledged)
            cluster.stop()
        finally:
            for machine in machines.machines:
                if (output := cluster.data(machine) / "apps" / NAME / "output").exists():
                    shutil.copy(output, machines.log(machine, "program"))
        outcome.two_holders = machines.seconds_with_two_holders()
        checks = {machine: integrity(cluster.database(machine)) for machine in machines.machines}
        outcome.damage = [f"machine {machine}: {found}" for machine, found in checks.items() if found != "ok"]
    return outcome


def row(program: Program, outcome: Outcome) -> str:
    cells = [
        program.title,
        len(outcome.outages),
        f"{outcome.acknowledged:,}",
        len(outcome.lost),
        median_and_longest(outcome.outages),
        f"{outcome.two_holders * 1000:.1f} ms" if outcome.two_holders else "never",
        "; ".join(outcome.damage) or "ok",
        f"{outcome.warnings} of {len(outcome.outages)}",
    ]
    return f"| {' | '.join(map(str, cells))} |"


def broken_promises(outcome: Outcome) -> list[str]:
    broken = [f"a file is damaged: {damage}" for damage in outcome.damage]
    if outcome.lost:
        broken.append(f"acknowledged writes are lost: {sorted(outcome.lost)[:20]}")
    if outcome.two_holders:
        broken.append("two machines had the address at once")
    return broken


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="repetitions of each fault (default: 1)")
    parser.add_argument("--only", choices=PROGRAMS, action="append", help="this program alone; may be given again")
    parser.add_argument("--pause", type=float, default=0, metavar="SECONDS", help="minimum time between writes")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or not arguments.binary.is_file():
        parser.error("it takes the path of a binary, and one round or more")
    prepare()
    lines, problems = [HEAD], []
    for name in arguments.only or PROGRAMS:
        try:
            program = PROGRAMS[name]()
            outcome = try_out(name, program, arguments.binary.resolve(), arguments.rounds, arguments.pause)
        except Failure as failure:
            problems.append(f"{name}: {failure}")
            continue
        lines.append(row(program, outcome))
        problems += [f"{name}: {broken}" for broken in broken_promises(outcome)]
    print("\n".join(lines), flush=True)
    for problem in problems:
        progress(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
