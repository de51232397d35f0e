#!/usr/bin/env python3
"""Tests release commands, jobs, `app exec` and `app usage` with real container engines, systemd and a custom backend.

Usage: commands.py BINARY [BACKEND...]. Each backend runs `command_cases.py` in namespaces of its own.
The variable `CASES` selects some of them, as in `Exec Jobs`.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from installed import HERE, TIMEOUT_S
from quorate_harness import ROOT
from quorate_harness.boot import run_booted
from quorate_harness.engines import SHARED_STATE
from quorate_harness.namespaces import sandbox

SELECTED = os.environ.get("CASES", "")
NEEDS = {
    "docker": ["dockerd", "docker", "iptables", "curl"],
    "podman": ["podman", "runc", "iptables", "curl", "/usr/lib/podman/netavark"],
    "unit": ["systemctl"],
    "custom": [],
}
CLEAN_ENVIRONMENT = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin"]


def run(binary: Path, backend: str) -> None:
    """Runs the cases for one backend."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "test"
        out.mkdir()
        subprocess.run(["strip", "-o", out / "quorate", binary], check=True)
        shutil.copy(HERE / "command_cases.py", out)
        # Importing the whole package would change the defaults of the nodes, which these cases test.
        skipped = shutil.ignore_patterns("__init__.py", "__pycache__")
        shutil.copytree(ROOT / "tests/harness/quorate_harness", out / "quorate_harness", ignore=skipped)

        if backend == "unit":
            run_booted(out, f"/usr/bin/python3 /test/command_cases.py unit {SELECTED}", TIMEOUT_S)
            return
        machine = sandbox("net", "uts", hide=[*SHARED_STATE, "/srv"], setup=[f"cp -r {shlex.quote(str(out))}/* /srv"])
        cases = ["python3", "/srv/command_cases.py", backend, *SELECTED.split()]
        subprocess.run([*machine, *CLEAN_ENVIRONMENT, *cases], check=True, timeout=2 * TIMEOUT_S)


def main() -> None:
    """Runs the cases for each backend that this machine has."""
    binary = Path(sys.argv[1]).absolute()
    for backend in sys.argv[2:] or NEEDS:
        missing = [it for it in ["busybox", "sqlite3", "ip", *NEEDS[backend]] if not shutil.which(it)]
        if missing:
            print(f"NOT RUN: commands with the backend {backend}, which need {', '.join(missing)}")
        else:
            print(f"commands with the backend {backend}", flush=True)
            run(binary, backend)


if __name__ == "__main__":
    main()
