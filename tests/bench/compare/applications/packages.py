"""Installs third-party programs under `target`, without changing the system or starting services.

Imported by `programs.py` and `targets.py`. Delete the directory to download them again.
"""

import json
import shutil
import sys
from pathlib import Path

from quorate_harness import TARGET, must
from quorate_harness.figures import progress

PACKAGES = TARGET / "compare-applications/packages"


def from_pypi(name: str, version: str) -> Path:
    """Installs a PyPI package and returns the directory of its commands."""
    folder = PACKAGES / f"{name}-{version}"
    if not (folder / "complete").exists():
        progress(f"installing {name} {version}")
        must(sys.executable, "-m", "venv", "--clear", folder)
        must(folder / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check", f"{name}=={version}")
        (folder / "complete").touch()
    return folder / "bin"


def from_conda_forge(name: str, version: str) -> Path:
    """Installs a conda-forge package with `micromamba`, and returns the directory of its commands."""
    folder = PACKAGES / f"{name}-{version}"
    if not (folder / "complete").exists():
        progress(f"installing {name} {version}")
        must("micromamba", "create", "--yes", "--quiet", "--prefix", folder, "-c", "conda-forge", f"{name}={version}")
        (folder / "complete").touch()
    return folder / "bin"


def from_npm(name: str, version: str, overrides: dict[str, str]) -> Path:
    """Installs an npm package with these versions of its dependencies, and returns the directory of its commands."""
    folder = PACKAGES / f"{name}-{version}"
    if not (folder / "complete").exists():
        progress(f"installing {name} {version}")
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "package.json").write_text(json.dumps({"dependencies": {name: version}, "overrides": overrides}))
        must("npm", "install", "--prefix", folder, timeout_s=1800)
        (folder / "complete").touch()
    return folder / "node_modules" / ".bin"


def from_debian(*names: str) -> Path:
    """Unpacks Debian packages and their missing dependencies, and returns the root directory."""
    folder = PACKAGES / names[0]
    if not (folder / "complete").exists():
        progress(f"installing {' '.join(names)}")
        shutil.rmtree(folder, ignore_errors=True)
        archives = folder / "archives"
        (archives / "partial").mkdir(parents=True)
        options = ["--yes", "--download-only", "--reinstall", "--no-install-recommends"]
        must("apt-get", "install", *options, "-o", f"Dir::Cache::archives={archives}", *names)
        for archive in archives.glob("*.deb"):
            must("dpkg-deb", "--extract", archive, folder)
        (folder / "complete").touch()
    return folder


def debian_version(root: Path) -> str:
    """Returns the version of the first package requested for this directory."""
    return must("dpkg-deb", "--field", next((root / "archives").glob(f"{root.name}_*.deb")), "Version").strip()


def library_path(root: Path) -> str:
    """Returns the `LD_LIBRARY_PATH` for the programs in this directory."""
    return ":".join(str(folder) for pattern in ("lib/*-linux-*", "usr/lib/*-linux-*") for folder in root.glob(pattern))
