#!/usr/bin/env python3
"""Tests applications as systemd units and as containers, with real systemd and podman (see `installed.py`)."""

import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from installed import BEGIN, BOOT, HERE, NOT_RUN, PATIENCE_S, SERVICE


def main() -> None:
    """Takes the binary there, and has it run both."""
    binary = Path(sys.argv[1]).absolute()
    begun = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        out, machine = Path(folder) / "test", Path(folder) / "machine"
        out.mkdir()
        machine.mkdir()
        subprocess.run(["strip", "-o", out / "quorate", binary], check=True)
        shutil.copy(HERE / "backends.sh", out)
        service = SERVICE.replace("/test/installed.sh /test/one.deb /test/newer.deb", "/test/backends.sh")
        (out / "quorate-test.service").write_text(service)
        command: list[str | Path] = ["unshare", "--mount", "--propagation", "private", "sh", "-c", BEGIN, "sh"]
        ended = subprocess.run([*command, machine, out, BOOT], check=False, timeout=PATIENCE_S).returncode
    if ended == NOT_RUN:
        return
    if ended != 0:
        sys.exit(1)
    print(f"a unit and a container ran, and ended with their node, in {time.monotonic() - begun:.0f} s")


if __name__ == "__main__":
    main()
