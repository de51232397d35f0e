#!/usr/bin/env python3
"""Runs the benchmarks that a user would compare, and writes their figures to one JSON document.

    cargo xtask python tests/bench/all.py BINARY [--only NAME...] [--out FILE] [--quick]
    cargo xtask python tests/bench/all.py --compare OLD.json NEW.json

Take a `dist` build and a quiet machine, and run it as root. It takes about 25 minutes. `catalogue.py` lists the
options and the programs that must be in PATH.

A file of the same commit and processor is continued: benchmarks that have passed are kept, unless `--only` names them.
A failure does not stop the remaining benchmarks, but the exit code is 1.
"""

import argparse
import hashlib
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from catalogue import BENCHMARKS, Benchmark, Program
from quorate_harness import TARGET, TIMEOUT_S, run
from quorate_harness.figures import FILE_VARIABLE
from quorate_harness.process import attempt
from results import Outcome, Results, Setup, load, print_comparison, save

# Several times what the longest benchmark takes. One that hangs must not block the others.
LIMIT_S = 1800


def now() -> str:
    return datetime.now(UTC).isoformat(timespec="seconds")


def setup_of(binary: Path, quick: bool) -> Setup:
    version = run(binary, "--version").strip()
    named = re.search(r"\(([0-9a-f]{7,40})\b", version)
    commit = named[1] if named else f"unknown, SHA-256 {hashlib.sha256(binary.read_bytes()).hexdigest()}"
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    processor = model[1] if model else platform.machine()
    return Setup(version=version, commit=commit, processor=processor, cores=len(os.sched_getaffinity(0)), quick=quick)


def version_of(program: Program) -> str:
    done = attempt(program.name, program.version_flag)
    return (done.stdout + done.stderr).decode().partition("\n")[0]


def processor_ticks() -> list[int]:
    """Returns the machine's ticks in each state, up to the last, which is the stolen time."""
    return [int(ticks) for ticks in Path("/proc/stat").read_text().split()[1:9]]


def execute(command: list[str], figures: Path) -> str:
    """Runs a script, and returns why it failed, or nothing."""
    environment = os.environ | {FILE_VARIABLE: str(figures), "PYTHONUNBUFFERED": "1"}
    # In a session of its own, it gets only one signal from Ctrl-C. A second one would interrupt its cleanup.
    script = subprocess.Popen(command, stdin=subprocess.DEVNULL, env=environment, start_new_session=True)
    try:
        code = script.wait(LIMIT_S)
    except subprocess.TimeoutExpired:
        return f"it did not end within {LIMIT_S} s"
    finally:
        script.terminate()
        with suppress(subprocess.TimeoutExpired):
            script.wait(TIMEOUT_S)
        with suppress(ProcessLookupError):
            os.killpg(script.pid, signal.SIGKILL)
    return f"it exited with {code}" if code else ""


def measure(benchmark: Benchmark, binary: Path, options: list[str]) -> Outcome:
    outcome = Outcome(
        status="failed",
        reason="",
        script=benchmark.script,
        options=options,
        programs={},
        date=now(),
        seconds=0,
        stolen_percent=0,
        figures=[],
    )
    if benchmark.helper and not binary.with_name(benchmark.helper).exists():
        outcome["status"] = "skipped"
        outcome["reason"] = f"{binary.with_name(benchmark.helper)} is not built: see `{benchmark.script} --help`"
        return outcome
    if missing := [program for program in benchmark.programs if not shutil.which(program.name)]:
        outcome["reason"] = "; ".join(f"`{it.name}` was not found: install {it.source}" for it in missing)
        return outcome
    outcome["programs"] = {program.name: version_of(program) for program in benchmark.programs}
    # The previous benchmark's files must not be written back during this one.
    os.sync()
    started = time.monotonic()
    ticks_before = processor_ticks()
    with tempfile.NamedTemporaryFile("r") as figures:
        script = Path(__file__).parent / benchmark.script
        outcome["reason"] = execute([sys.executable, "-B", str(script), str(binary), *options], Path(figures.name))
        outcome["figures"] = [json.loads(line) for line in figures]
    ticks = [after - before for before, after in zip(ticks_before, processor_ticks(), strict=True)]
    outcome["stolen_percent"] = round(100 * ticks[-1] / max(1, sum(ticks)), 1)
    outcome["seconds"] = round(time.monotonic() - started, 1)
    if not outcome["reason"]:
        outcome["status"] = "passed"
    return outcome


def run_all(binary: Path, only: list[str] | None, out: Path, quick: bool) -> int:
    setup = setup_of(binary, quick)
    results = load(out) if out.exists() else Results(setup=setup, date=now(), benchmarks={})
    if results["setup"] != setup:
        sys.exit(f"choose another file with --out: {out} is for\n  {results['setup']}\nand this run is\n  {setup}")
    names = only or list(BENCHMARKS)
    for name in names:
        benchmark = BENCHMARKS[name]
        options = (benchmark.quick_options if quick else benchmark.options).split()
        earlier = results["benchmarks"].get(name)
        if not only and earlier and earlier["status"] == "passed" and earlier["options"] == options:
            print(f"\n== {name}: kept from {earlier['date']}", flush=True)
            continue
        print(f"\n== {name}: {benchmark.script} {' '.join(options)}", flush=True)
        results["benchmarks"][name] = measure(benchmark, binary, options)
        save(results, out)
    print(f"\n== {out}")
    for name in names:
        outcome = results["benchmarks"][name]
        print(f"{name:14} {outcome['status']:8} {outcome['seconds']:5.0f} s  {outcome['reason']}".rstrip())
    return int(any(results["benchmarks"][name]["status"] == "failed" for name in names))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("binary", type=Path, nargs="?", help="quorate")
    mode.add_argument("--compare", type=Path, nargs=2, metavar=("OLD", "NEW"), help="print the ratios of two files")
    parser.add_argument(
        "--only", nargs="+", action="extend", choices=BENCHMARKS, metavar="NAME", help=", ".join(BENCHMARKS)
    )
    parser.add_argument("--out", type=Path, default=TARGET / "benchmarks.json", metavar="FILE")
    parser.add_argument("--quick", action="store_true", help="only check that the benchmarks work, with tiny sizes")
    arguments = parser.parse_args()
    if arguments.compare:
        print_comparison(*map(load, arguments.compare))
        return 0
    if not arguments.binary.is_file():
        parser.error(f"{arguments.binary} is not a file")
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    return run_all(arguments.binary.resolve(), arguments.only, arguments.out, arguments.quick)


if __name__ == "__main__":
    sys.exit(main())
