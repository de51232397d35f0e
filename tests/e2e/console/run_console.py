"""Operates a cluster through its console in headless Chromium, and inspects every view."""

import argparse
import shutil
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from console_failures import failures
from console_features import FEATURES
from console_site import Console, Site, running_site
from console_status import STATUS
from console_tasks import TASKS
from console_views import CHECKS, Inspector
from playwright.sync_api import expect, sync_playwright
from quorate_harness import TARGET, TIMEOUT_S


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("axe", type=Path, help="axe-core's script")
    parser.add_argument("names", nargs="*", help="the tasks and checks to run; by default, all")
    parser.add_argument("--pictures", type=Path, default=TARGET / "console", help="the folder for screenshots")
    options = parser.parse_args()
    options.pictures.mkdir(parents=True, exist_ok=True)
    inspector = Inspector(options.axe, options.pictures)

    def inspecting(check: Callable[[Site, Console, Inspector], None], site: Site, console: Console) -> None:
        check(site, console, inspector)

    steps: dict[str, Callable[[Site, Console], None]] = {it.__name__: it for it in TASKS}
    steps |= {it.__name__: partial(inspecting, it) for it in [*CHECKS, *STATUS, failures, *FEATURES]}
    if unknown := set(options.names) - steps.keys():
        parser.error(f"unknown: {', '.join(unknown)}; there are: {', '.join(steps)}")

    expect.set_options(timeout=TIMEOUT_S * 1000)
    with tempfile.TemporaryDirectory() as home, sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-background-networking"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        with browser, running_site(options.binary.resolve(), Path(home), browser) as site:
            for name in options.names or steps:
                started = time.monotonic()
                with site.console() as console:
                    steps[name](site, console)
                print(f"ok {name} ({time.monotonic() - started:.0f} s)", flush=True)
    assert not inspector.findings, "\n".join(inspector.findings)


if __name__ == "__main__":
    main()
