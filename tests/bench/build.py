#!/usr/bin/env python3
"""Measures build and test times of commits in fresh clones, with dependencies already downloaded.

    cargo xtask python tests/bench/build.py [--only STEP ...] [COMMIT ...]

It prints a table with a column for each commit (default: HEAD), and the ratio of the last to the first. It needs
cargo, git and an idle machine. CPU time is summed over all processes, and depends less on other load than wall time.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from quorate_harness import ROOT

# Environment variables that would change cargo's build or output from the defaults.
SETTINGS = ["CARGO_TARGET_DIR", "CARGO_TERM_COLOR", "CARGO_TERM_QUIET", "RUSTFLAGS", "RUSTC_WRAPPER"]


@dataclass(frozen=True)
class Step:
    """A measured command. With `changed`, it is run once, and measured after a change of that file."""

    command: str
    changed: str | None = None


STEPS = {
    "run": Step("cargo run -- --version"),
    "test": Step("cargo test"),
    "change-core": Step("cargo test -p quorate-apps --lib", "core/apps/src/placement.rs"),
    "change-http": Step("cargo test -p quorate-http --lib", "runtime-tokio/**/http/src/registry.rs"),
    "install": Step("cargo install --locked --path runtime-tokio/cli --root target/installed"),
}


@dataclass(frozen=True)
class Cost:
    """A command's resource usage."""

    processor_s: float
    wall_s: float

    def __str__(self) -> str:
        return f"{self.processor_s:.0f} s CPU, {self.wall_s:.0f} s"


def run(command: str, clone: Path) -> Cost:
    """Runs a command in the clone and logs its output next to the clone. Exits if the command fails."""
    log = clone.with_suffix(".log")
    started = time.monotonic()
    with log.open("a") as output:
        print(f"$ {command}", file=output, flush=True)
        child = subprocess.Popen(command.split(), cwd=clone, stdout=output, stderr=output)
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode != 0:
        sys.exit(f"`{command}` failed with {child.returncode}: see {log}")
    return Cost(usage.ru_utime + usage.ru_stime, time.monotonic() - started)


def measure(commit: str, names: list[str], folder: Path) -> dict[str, Cost]:
    """Clones the commit, and runs the named steps in it."""
    clone = Path(tempfile.mkdtemp(prefix="clone-", dir=folder))
    subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, clone], check=True)
    subprocess.run(["git", "checkout", "--quiet", commit], cwd=clone, check=True)
    subprocess.run(["cargo", "fetch", "--quiet"], cwd=clone, check=True)
    costs = {}
    for name in names:
        step = STEPS[name]
        if step.changed:
            run(step.command, clone)
            with next(clone.glob(step.changed)).open("a") as source:
                source.write("\nconst _: () = ();\n")
        costs[name] = run(step.command, clone)
        print(f"{commit}, {name}: {costs[name]}", file=sys.stderr, flush=True)
    shutil.rmtree(clone)
    return costs


def main() -> None:
    """Measures the commits given on the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commits", nargs="*", default=["HEAD"], metavar="COMMIT")
    parser.add_argument("--folder", type=Path, help="where to clone and build, and to leave the logs")
    parser.add_argument("--only", action="append", choices=STEPS, help="measure this step (repeatable)")
    options = parser.parse_args()
    for setting in SETTINGS:
        os.environ.pop(setting, None)
    folder = options.folder or Path(tempfile.mkdtemp(prefix="quorate-build-"))
    folder.mkdir(parents=True, exist_ok=True)
    names = [name for name in STEPS if name in (options.only or STEPS)]
    columns = [measure(commit, names, folder) for commit in options.commits]

    print("| |", " | ".join(options.commits), "| ratio of CPU time |")
    print("|---" * (len(columns) + 2) + "|")
    for name in names:
        costs = [column[name] for column in columns]
        ratio = costs[-1].processor_s / costs[0].processor_s
        print(f"| {name} |", " | ".join(map(str, costs)), f"| {ratio:.2f} |")
    # A failure exits earlier, and keeps the logs.
    if not options.folder:
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
