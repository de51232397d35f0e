#!/usr/bin/env python3
"""Tests release commands, jobs, `app exec` and `app usage` with real container engines, systemd and a custom backend.

Usage: commands.py BINARY [BACKEND...]. Each backend runs `command_cases.py` in namespaces of its own.
The variable `CASES` selects some of them, as in `Exec Jobs`.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from installed import HERE, SERVICE, TIMEOUT_S, run_isolated

SELECTED = os.environ.get("CASES", "")
NEEDS = {
    "docker": ["dockerd", "docker", "iptables"],
    "podman": ["podman", "runc", "iptables", "/usr/lib/podman/netavark"],
    "unit": ["systemctl"],
    "custom": [],
}
# A machine with only a loopback interface. It hides the real one's engines and their state.
MACHINE = """set -e
for place in /run /srv /dev/shm /var/lib/containers /etc/docker; do
    [ ! -d "$place" ] || mount -t tmpfs -o mode=755 none "$place"
done
ip link set lo up
cp -r "$1"/* /srv
env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin python3 /srv/command_cases.py "$2" $3
"""


def run(binary: Path, backend: str) -> None:
    """Runs the cases for one backend."""
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "test"
        out.mkdir()
        subprocess.run(["strip", "-o", out / "quorate", binary], check=True)
        shutil.copy(HERE / "command_cases.py", out)
        (out / "quorate_harness").mkdir()
        shutil.copy(HERE / "../../harness/quorate_harness/terminal.py", out / "quorate_harness")
        if backend == "unit":
            cases = f"/usr/bin/python3 /test/command_cases.py unit {SELECTED}"
            run_isolated(out, SERVICE.replace("/test/installed.sh /test/one.deb /test/newer.deb", cases))
            return
        unshare = ["unshare", "--mount", "--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        subprocess.run(
            [*unshare, "sh", "-c", MACHINE, "sh", str(out), backend, SELECTED], check=True, timeout=2 * TIMEOUT_S
        )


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
