#!/usr/bin/env python3
"""Tests applications as systemd units and as containers, with real systemd and podman."""

import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from installed import HERE, TIMEOUT_S
from quorate_harness.boot import run_booted


def main() -> None:
    """Takes the binary there, and has it run both."""
    binary = Path(sys.argv[1]).absolute()
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "test"
        out.mkdir()
        subprocess.run(["strip", "-o", out / "quorate", binary], check=True)
        shutil.copy(HERE / "backends.sh", out)
        if not run_booted(out, "/test/backends.sh", TIMEOUT_S):
            return
    print(f"a unit and a container ran, and ended with their node, in {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
