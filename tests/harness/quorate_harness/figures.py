"""Named results of a benchmark, which `tests/bench/all.py` collects."""

import json
import os
import sys
from typing import TypedDict

FILE_VARIABLE = "BENCHMARK_FIGURES"
"""The environment variable that names the file to which figures are appended, as JSON lines."""


class Figure(TypedDict):
    name: str
    system: str
    value: float
    unit: str


def record(name: str, system: str, value: float, unit: str) -> None:
    """Saves a figure, if a file is set. Systems that are compared use the same `name`."""
    if path := os.environ.get(FILE_VARIABLE):
        with open(path, "a") as file:
            print(json.dumps(Figure(name=name, system=system, value=value, unit=unit)), file=file)


def report(name: str, system: str, value: float, unit: str) -> None:
    """Prints and records a figure, for a benchmark that has no table of its own."""
    print(f"{name:60} {system:18} {rounded(value):>10} {unit}", flush=True)
    record(name, system, value, unit)


def progress(text: str) -> None:
    """Prints a progress message, separately from the results."""
    print(text, file=sys.stderr, flush=True)


def rounded(value: float) -> str:
    """Formats a number with three significant digits, or as a whole number if it has more."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
