"""Damages one file at a time on a running cluster, which must lose nothing and need no operator.

A case is a kind of file, a kind of damage, the role of the node and its state. By default each file gets each damage
in each state, and the roles take turns.
"""

import argparse
import itertools
import random
import re
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from damage_kinds import DAMAGES, KINDS, files_of
from damage_site import PUTS_FOR_WAL, Member, Site

ROLES = ["leader", "follower", "primary", "standby"]
STATES = ["running", "stopped", "killed"]


class Case(NamedTuple):
    kind: str
    damage: str
    state: str
    role: str

    def __str__(self) -> str:
        return "/".join(self)


def plan(options: argparse.Namespace) -> list[Case]:
    dice = random.Random(options.seed)
    cases = []
    for kind, damage in itertools.product(KINDS, DAMAGES):
        for state in STATES:
            matching = [Case(kind, damage, state, role) for role in ROLES]
            matching = [case for case in matching if any(re.search(it, str(case)) for it in options.filter or [""])]
            cases += matching if options.all_roles or not matching else [dice.choice(matching)]
    dice.shuffle(cases)
    if options.per_kind:
        cases = [case for kind in KINDS for case in [it for it in cases if it.kind == kind][: options.per_kind]]
        dice.shuffle(cases)
    return cases


def victim(site: Site, role: str, dice: random.Random) -> Member:
    holder = site.leader() if role in ("leader", "follower") else site.primary()
    return holder if role in ("leader", "primary") else dice.choice([it for it in site.nodes if it is not holder])


def run_case(site: Site, case: Case, dice: random.Random) -> str:
    """Returns the damaged file, or nothing if the node has none of this kind in this state."""
    node = victim(site, case.role, dice)
    if (case.kind, case.state) == ("upload", "running") and node is site.primary():
        # The kernel would report this script's change like one of the program, and it would be replicated.
        return ""
    puts = PUTS_FOR_WAL if case.kind in ("wal", "store-wal") else 1
    site.provoke(case.kind, node)
    if case.damage == "older":
        site.write(node, puts)
    older = {}
    for name in files_of(case.kind, node.data):
        with suppress(FileNotFoundError):
            older[name] = (node.data / name).read_bytes()
    site.write(node, puts)
    if case.state == "stopped":
        node.stop()
    elif case.state == "killed":
        node.crash()
    names = [name for name in files_of(case.kind, node.data) if case.damage != "older" or name in older]
    name = dice.choice(names) if names else ""
    if name:
        print(f"{case}: {node.data.name}/{name} ", end="", flush=True)
        DAMAGES[case.damage](node.data / name, older.get(name, b""), dice)
    if case.state != "running":
        node.start()
    if (case.kind, case.damage) == ("instance", "deleted") and case.state != "running":
        # That is how an operator declares a rollback, after which an action could run twice.
        site.do(node, "rollout", "resume")
    site.do(node, "scrub")
    if name:
        site.switch_over(node)
        site.write(node)
        site.verify_own(node)
    site.verify()
    return name


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("filter", nargs="*", help="patterns for KIND/DAMAGE/STATE/ROLE, such as ^log/flipped")
    parser.add_argument("--all-roles", action="store_true", help="run each case in all four roles")
    parser.add_argument("--per-kind", type=int, help="run only this many cases for each kind of file")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--keep", type=Path, help="where to keep the directories and logs of failed cases")
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    cases, results = plan(options), Counter[str]()
    exercised = set()
    while cases:
        # A cluster is used until a case fails.
        with ExitStack() as cleanup:
            root = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="damage-")))
            nodes = cleanup.enter_context(ExitStack())
            site, case = Site(options.binary.resolve(), root, nodes), None
            try:
                site.build()
                while cases:
                    case, began = cases.pop(), time.monotonic()
                    if run_case(site, case, random.Random(f"{options.seed} {case}")):
                        print(f"ok, {time.monotonic() - began:.1f} s", flush=True)
                        results["passed"] += 1
                        exercised.add(case.kind)
                    else:
                        results["without such a file"] += 1
            except Exception as error:  # noqa: BLE001
                print(f"\nFAILED {case or 'setup'}: {error}", *(node.log_tail() for node in site.nodes), sep="\n")
                results["failed"] += 1
                nodes.close()
                if options.keep:
                    kept = options.keep / str(case or "setup").replace("/", "-")
                    with suppress(shutil.Error):  # Sockets cannot be copied.
                        shutil.copytree(root, kept, symlinks=True, dirs_exist_ok=True)
                if case is None:
                    break
    print(", ".join(f"{count} {result}" for result, count in results.items()))
    if missed := sorted({case.kind for case in plan(options)} - exercised):
        print(f"NOT RUN: no case has passed for {', '.join(missed)}")
    return int(results["failed"] > 0 or not results["passed"])


if __name__ == "__main__":
    sys.exit(main())
