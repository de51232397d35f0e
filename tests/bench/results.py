"""The JSON document that `all.py` writes and `charts.py` reads."""

import json
from pathlib import Path
from typing import Literal, TypedDict

from quorate_harness.figures import Figure, rounded


class Setup(TypedDict):
    """What must be equal for results to share a document."""

    version: str
    # A binary that names no commit is identified by its hash instead.
    commit: str
    processor: str
    cores: int
    quick: bool


class Outcome(TypedDict):
    status: Literal["passed", "failed", "skipped"]
    reason: str
    script: str
    options: list[str]
    # The version of each other program that took part.
    programs: dict[str, str]
    date: str
    seconds: float
    # The share of the processor time that the hypervisor took.
    stolen_percent: float
    figures: list[Figure]


class Results(TypedDict):
    setup: Setup
    date: str
    benchmarks: dict[str, Outcome]


def load(path: Path) -> Results:
    try:
        results: Results = json.loads(path.read_text())
    except (OSError, ValueError) as error:
        raise SystemExit(f"cannot read {path}: {error}") from error
    if not isinstance(results, dict) or results.keys() != Results.__required_keys__:
        raise SystemExit(f"{path} was not written by all.py")
    return results


def save(results: Results, path: Path) -> None:
    """Replaces the file atomically, so that an interruption loses no earlier result."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(f"{path.name}.partial")
    partial.write_text(json.dumps(results, indent=2, ensure_ascii=False) + "\n")
    partial.replace(path)


def figures_of(results: Results, benchmark: str) -> dict[tuple[str, str], Figure]:
    """Returns a benchmark's figures by name and system, or none unless it has passed."""
    outcome = results["benchmarks"].get(benchmark)
    figures = outcome["figures"] if outcome and outcome["status"] == "passed" else []
    return {(figure["name"], figure["system"]): figure for figure in figures}


def cell(figure: Figure | None) -> str:
    return f"{rounded(figure['value'])} {figure['unit']}".strip() if figure else ""


def print_comparison(old: Results, new: Results) -> None:
    """Prints a table in Markdown. The other systems' ratios show how much of a change is due to the machine."""
    for title, results in (("old", old), ("new", new)):
        setup = results["setup"]
        print(f"- {title}: {setup['version']}, {setup['cores']} cores of {setup['processor']}, {results['date']}")
    for name, outcome in new["benchmarks"].items():
        if name in old["benchmarks"] and old["benchmarks"][name]["options"] != outcome["options"]:
            print(f"- {name} ran with different options")
    print("\n| benchmark | figure | system | old | new | new / old |\n|---|---|---|---|---|---|")
    for benchmark in old["benchmarks"] | new["benchmarks"]:
        old_figures = figures_of(old, benchmark)
        new_figures = figures_of(new, benchmark)
        for name, system in old_figures | new_figures:
            before = old_figures.get((name, system))
            after = new_figures.get((name, system))
            ratio = ""
            if before and after and before["value"] and before["unit"] == after["unit"]:
                ratio = f"{after['value'] / before['value']:.2f}"
            print(f"| {benchmark} | {name} | {system} | {cell(before)} | {cell(after)} | {ratio} |")
