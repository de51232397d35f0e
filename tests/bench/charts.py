#!/usr/bin/env python3
"""Draws the documentation's bar charts from the results of `all.py`.

    cargo xtask python tests/bench/charts.py RESULTS.json [--out DIRECTORY]

An image cannot see the theme of its page, so the background is transparent and the colours suit light and dark pages.
"""

import argparse
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

from quorate_harness import ROOT
from quorate_harness.figures import Figure, rounded
from results import Results, figures_of, load

IMAGES = ROOT / "docs/images"
# Each has a contrast of about 4:1 with both white and a dark page.
OWN_COLOUR = "#2f7de1"
GREY = "#757d87"
WIDTH = 600
LABEL_WIDTH = 152
SYSTEM_WIDTH = 70
VALUE_WIDTH = 80
HEADER_HEIGHT = 56
ROW_HEIGHT = 20
BAR_HEIGHT = 14
GROUP_GAP = 12


@dataclass(frozen=True)
class Chart:
    benchmark: str
    title: str
    subtitle: str
    systems: tuple[str, ...]
    groups: dict[str, str]
    """The label of each group of bars, and the name of its figures."""


CHARTS = {
    "etcd-requests.svg": Chart(
        "etcd",
        "etcd requests per second",
        "Three nodes, durable writes, linearizable reads. Higher is better.",
        ("Quorate", "etcd"),
        {
            f"{request}, {clients}": f"3-node {request}, {clients}"
            for request in ("put", "read")
            for clients in ("1 client", "16 clients", "256 clients")
        },
    ),
    "leader-failover.svg": Chart(
        "etcd",
        "Leader failover",
        "From kill -9 of the leader until a write succeeds. Lower is better.",
        ("Quorate", "etcd"),
        {label: f"3-node leader failover, {label}" for label in ("median", "longest")},
    ),
    "ingress.svg": Chart(
        "ingress",
        "Ingress requests per second",
        "64 connections, to nginx on the same machine. Higher is better.",
        ("Quorate", "Caddy", "HAProxy"),
        {scheme: f"{scheme} requests, 64 connections" for scheme in ("HTTP", "HTTPS")},
    ),
}


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def value_text(figure: Figure) -> str:
    unit = "/s" if figure["unit"] == "1/s" else f" {figure['unit']}"
    return rounded(figure["value"]) + unit


def bar(figure: Figure, top: int, largest: float) -> list[str]:
    left = LABEL_WIDTH + SYSTEM_WIDTH
    length = max(1, (WIDTH - left - VALUE_WIDTH) * figure["value"] / largest)
    baseline = top + BAR_HEIGHT - 2
    style = f'fill="{OWN_COLOUR}" font-weight="600"' if figure["system"] == "Quorate" else ""
    return [
        f"<g {style}>",
        text(left - 8, baseline, figure["system"], 'text-anchor="end"'),
        f'<rect x="{left}" y="{top}" width="{length:.1f}" height="{BAR_HEIGHT}" rx="2"/>',
        text(left + length + 6, baseline, value_text(figure)),
        "</g>",
    ]


def draw(chart: Chart, results: Results) -> str:
    """Raises `KeyError` if a figure is missing."""
    figures = figures_of(results, chart.benchmark)
    groups = {label: [figures[name, system] for system in chart.systems] for label, name in chart.groups.items()}
    largest = max(figure["value"] for group in groups.values() for figure in group)
    elements = [text(0, 18, chart.title, 'font-size="17" font-weight="600"'), text(0, 38, chart.subtitle)]
    top = HEADER_HEIGHT
    for label, group in groups.items():
        elements.append(text(0, top + BAR_HEIGHT - 2, label, 'font-weight="600"'))
        for figure in group:
            elements += bar(figure, top, largest)
            top += ROW_HEIGHT
        top += GROUP_GAP
    setup = results["setup"]
    source = f"{setup['version']}, {setup['cores']} cores of {setup['processor']}"
    elements.append(text(0, top + 6, source, 'font-size="12"'))
    height = top + 12
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    style = f'font-family="system-ui, sans-serif" font-size="14" fill="{GREY}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" role="img" {size} {style}>'
    return "\n".join([opening, f"<title>{escape(chart.title)}</title>", *elements, "</svg>\n"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path)
    parser.add_argument("--out", type=Path, default=IMAGES, metavar="DIRECTORY", help="default: docs/images")
    arguments = parser.parse_args()
    results = load(arguments.results)
    if results["setup"]["quick"] and arguments.out.resolve() == IMAGES:
        parser.error("the figures of a quick run are not for the documentation: choose another directory with --out")
    arguments.out.mkdir(parents=True, exist_ok=True)
    failed = False
    for name, chart in CHARTS.items():
        try:
            (arguments.out / name).write_text(draw(chart, results))
            print(arguments.out / name)
        except KeyError as missing:
            print(f"{name} needs the figure {missing} of the benchmark `{chart.benchmark}`", file=sys.stderr)
            failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
