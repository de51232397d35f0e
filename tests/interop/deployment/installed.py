#!/usr/bin/env python3
"""Tests the Debian package on a machine that boots systemd, and has only loopback."""

import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from quorate_harness import ROOT
from quorate_harness.boot import run_booted

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 300


def packages(binary: Path, out: Path) -> tuple[Path, Path]:
    """The package of this binary, and one that differs in its version."""
    make = ROOT / "runtime-tokio/packaging/make.py"
    made, stripped = out / "made", out / "quorate"
    subprocess.run(["strip", "-o", stripped, binary], check=True)
    command: list[str | Path] = [make, "--quick", "--only", "deb", "--binary", stripped, "--out", made]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    stripped.unlink()
    one = out / "one.deb"
    shutil.move(next(made.glob("*.deb")), one)
    shutil.rmtree(made)
    tree = out / "tree"
    subprocess.run(["dpkg-deb", "--raw-extract", one, tree], check=True)
    control = tree / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*$", r"\g<0>+newer", control.read_text()))
    subprocess.run(
        ["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", tree, out / "newer.deb"],
        check=True,
        stdout=subprocess.DEVNULL,
    )
    shutil.rmtree(tree)
    return one, out / "newer.deb"


def main() -> None:
    """Builds and lints the package, then tests its installation, upgrade and removal."""
    binary = Path(sys.argv[1]).absolute()
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "test"
        out.mkdir()
        one, _ = packages(binary, out)
        if shutil.which("lintian"):
            # Releases are statically linked, but the test binary may not be.
            suppressed = "--suppress-tags=missing-dependency-on-libc"
            subprocess.run(["lintian", "--allow-root", "--fail-on", "error", suppressed, one], check=True)
        shutil.copy(HERE / "installed.sh", out)
        if not run_booted(out, "/test/installed.sh /test/one.deb /test/newer.deb", TIMEOUT_S):
            return
    print(f"the package was installed, upgraded, removed and purged in {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
