"""Deploys good and broken versions of real applications under load, and checks what `quorate deploy` promises.

The command succeeds exactly for the good versions, the last good one serves when it has returned, a site without data
fails no request, and one with a database loses no acknowledged write. The logs are left in
`target/machines/logs/deploys-*`.
"""

import argparse
import itertools
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path

from deploy_load import Exchange, Load
from deploy_projects import FAULTS, PROJECTS, Project
from deploy_site import Site, lan, prepare, request
from quorate_harness import Failure, report, until
from quorate_harness.engines import KINDS

TRIAL_S = 10
DEPLOY_TIMEOUT_S = 240
# A POST that was sent to a dying machine cannot be repeated. This is how long the ingress may still send one there.
LOST_POST_S = 1
ENDS = ("ready", "failed", "replaced")
# The steps at which to kill, in turn, for a good version and for each fault.
STEPS = {
    None: ("trial", "release", "start", "switch", "fetch"),
    "exits": ("rollback", "start", "release", "fetch"),
    "hangs": ("start", "rollback"),
    "answers-500": ("rollback", "start", "trial"),
    "failing-migration": ("release", "rollback"),
    "missing-interpreter": ("fetch", "rollback"),
}


@dataclass(frozen=True)
class Version:
    number: int
    fault: str | None = None
    changes_schema: bool = False
    kill_at: str | None = None


def plan(good: int, broken: int, kills: bool) -> Iterator[Version]:
    """Yields the versions after the first. They come in pairs, so a broken one also follows a broken one."""
    places: list[tuple[int, str | None]] = [(index // 2, None) for index in range(good)]
    places += [(index // 2, FAULTS[index % len(FAULTS)]) for index in range(broken)]
    steps = {fault: itertools.cycle(its) for fault, its in STEPS.items()}
    changes_schema = itertools.cycle([False, True])
    for number, (_, fault) in enumerate(sorted(places, key=lambda it: it[0]), start=2):
        yield Version(number, fault, not fault and next(changes_schema), next(steps[fault]) if kills else None)


class Campaign:
    """The deploys of one application on one cluster."""

    def __init__(self, site: Site, project: Project, has_database: bool, victim: str | None) -> None:
        self.problems: list[str] = []
        self.kills: Counter[str] = Counter()
        self.live_s: list[float] = []
        self._site = site
        self._project = project
        self._has_database = has_database
        self._victim = victim
        self._serving = 1
        self._acknowledged: set[str] = set()

    def _prepare(self, version: Version, machine: int) -> None:
        self._project.write_version(version.number, version.fault, version.changes_schema)
        if self._project.image:
            self._site.load_image(machine, self._project.image)

    def install(self) -> None:
        self._prepare(Version(1), 1)
        if self._site.begin_deploy(1, self._project.file, "version-1").wait(DEPLOY_TIMEOUT_S) != 0:
            raise Failure(f"the first deploy has failed:\n{self._site.lan.log(1, 'version-1').read_text()}")

    def deploy(self, version: Version) -> None:
        site = self._site
        primary = site.settled()
        # Without a kill, the client is on each machine in turn.
        client = site.other_than(primary if version.kill_at else version.number)
        self._prepare(version, client)
        earlier = until("the history is readable", lambda: site.latest_deploy(client))["number"]
        name = f"version-{version.number}"
        with Load(client) as load:
            began = time.monotonic()
            command = site.begin_deploy(client, self._project.file, name)
            killed = self._kill_at(version.kill_at, command, (client, primary), earlier)
            code = command.wait(DEPLOY_TIMEOUT_S)
            took_s = time.monotonic() - began
            lost = primary if killed and self._victim == "primary" else None
            problems = list(self._check_end(version, client, earlier, None if killed and not lost else code))
            if not version.fault and not problems:
                self._serving = version.number
            problems += self._check_serving([it for it in site.lan.machines if it != lost])
        problems += self._check_load(load.exchanges, killed if lost else None)
        if not (version.fault or version.changes_schema or version.kill_at or problems):
            self.live_s.append(took_s - TRIAL_S)
        kill = f", {'killed at' if killed else 'not seen at'} {version.kill_at}" if version.kill_at else ""
        print(f"  {name} {version.fault or 'good'}{kill}: exit {code} after {took_s:.1f} s;", end=" ")
        print(summarize(load.exchanges, version, began), flush=True)
        if problems:
            print(*(f"    WRONG: {it}" for it in problems), site.lan.log(client, name).read_text(), sep="\n")
        self.problems += [f"{name} ({version.fault or 'good'}{kill}): {it}" for it in problems]
        if lost:
            site.start(lost)

    def _kill_at(
        self, step: str | None, command: subprocess.Popen[bytes], machines: tuple[int, int], earlier: int
    ) -> float | None:
        """Kills the victim when the deploy is at `step`, and returns the time, unless the command ends first."""
        client, primary = machines
        deadline = time.monotonic() + DEPLOY_TIMEOUT_S
        while step and command.poll() is None and time.monotonic() < deadline:
            record = self._site.latest_deploy(client)
            if record.get("number", 0) > earlier and record["phase"] not in ENDS and record.get("step") == step:
                if self._victim == "primary":
                    self._site.kill(primary)
                else:
                    command.kill()
                self.kills[step] += 1
                return time.monotonic()
            time.sleep(0.02)
        return None

    def _check_end(self, version: Version, client: int, earlier: int, code: int | None) -> Iterator[str]:
        """`code` is `None` if the command was killed, so that the deploy must end without it."""
        site = self._site
        if code is None:
            until("the deploy ends", lambda: site.latest_deploy(client).get("phase") in ENDS, DEPLOY_TIMEOUT_S)
        elif (code == 0) != (version.fault is None):
            yield f"the exit code is {code}"
        record = until("the history is readable", lambda: site.latest_deploy(client))
        # A version that cannot run may be refused before it has a record.
        is_refused = version.fault == "missing-interpreter" and record["number"] == earlier
        expected = "failed" if version.fault else "ready"
        if not is_refused and (record["number"] == earlier or record["phase"] != expected):
            yield f"the history should end with a new deploy that is {expected}, but has {record}"

    def _check_serving(self, machines: list[int]) -> Iterator[str]:
        for machine in machines:
            answer = request(machine, "GET", "/")
            if answer != (200, f"version {self._serving}"):
                yield f"machine {machine} answers {answer} in place of version {self._serving}"

    def _check_load(self, exchanges: list[Exchange], lost_at: float | None) -> Iterator[str]:
        self._acknowledged |= {it.note for it in exchanges if it.note and it.status == 200}
        failed = [it for it in exchanges if it.status != 200]
        if lost_at:
            failed = [it for it in failed if not (is_unrepeatable(it) and it.began < lost_at + LOST_POST_S)]
        if failed and not self._has_database:
            first = failed[0]
            yield f"{len(failed)} requests have failed, first a {first.method} with {first.status} {first.text[:200]!r}"

    def check_notes(self) -> None:
        # That machine may just have been restarted.
        status, text = until("the ingress listens", lambda: request(1, "GET", "/notes"), tolerate=(OSError,))
        missing = self._acknowledged - set(text.split())
        if status != 200 or missing or not self._acknowledged:
            self.problems.append(f"{len(missing)} of {len(self._acknowledged)} notes are missing, status {status}")


def is_unrepeatable(exchange: Exchange) -> bool:
    """Returns whether the program may have processed a POST, or had begun its response."""
    return (exchange.note is not None and exchange.status == 502) or exchange.text.startswith("IncompleteRead")


def summarize(exchanges: list[Exchange], version: Version, began: float) -> str:
    statuses = dict(Counter(it.status for it in exchanges))
    longest_s = max((it.ended - it.began for it in exchanges), default=0)
    served = [it.ended - began for it in exchanges if it.text == f"version {version.number}"]
    first = f"first served after {min(served):.1f} s; " if served else ""
    return f"{first}statuses {statuses}, longest wait {longest_s:.1f} s"


def run_campaign(options: argparse.Namespace, app: str, form: str, data: str) -> list[str]:
    """Returns the problems of one combination."""
    name = "-".join(filter(None, [app, form, data, options.kill]))
    print(name, flush=True)
    engine = form if form in KINDS else None
    has_database = data == "sqlite"
    with lan(f"deploys-{name}") as machines:
        project = PROJECTS[app](machines.home, engine is not None, has_database)
        campaign = Campaign(Site(machines, options.binary.resolve(), engine), project, has_database, options.kill)
        try:
            campaign.install()
            for version in plan(options.good, options.broken, options.kill is not None):
                campaign.deploy(version)
            if has_database:
                campaign.check_notes()
        except (Failure, OSError, HTTPException, subprocess.SubprocessError) as error:
            print(f"  ABORTED: {error}", flush=True)
            campaign.problems.append(f"aborted: {error}")
    if options.kill:
        print(f"  kills at each step: {dict(campaign.kills)}")
        if not campaign.kills:
            campaign.problems.append("nothing was killed")
    if campaign.live_s:
        report("deploy of a one-line change, less its trial", name, statistics.median(campaign.live_s), "s")
    return [f"{name}: {it}" for it in campaign.problems]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    dimensions = {"--apps": list(PROJECTS), "--forms": ["artifact", *KINDS], "--data": ["stateless", "sqlite"]}
    for option, choices in dimensions.items():
        parser.add_argument(option, nargs="+", choices=choices, default=choices, help="default: all")
    parser.add_argument("--good", type=int, default=20, help="good deploys of each combination, after the first")
    parser.add_argument("--broken", type=int, default=20, help="broken deploys, with each fault in turn")
    parser.add_argument("--kill", choices=["client", "primary"], help="kill this in each deploy, at each step in turn")
    options = parser.parse_args()
    # The machines' network has no route to a registry.
    for app in options.apps:
        PROJECTS[app].installed()
    prepare()
    combinations = itertools.product(options.apps, options.forms, options.data)
    problems = [it for combination in combinations for it in run_campaign(options, *combination)]
    if problems:
        sys.exit("\n".join([f"{len(problems)} problems:", *problems]))
    print("every deploy has ended as it should")


if __name__ == "__main__":
    main()
