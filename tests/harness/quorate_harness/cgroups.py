"""Control groups for machines and sandboxes. They need root."""

import os
import tempfile
from pathlib import Path

from .process import run
from .waiting import until


def new_cgroup() -> Path:
    """Creates an empty group in the hierarchy of version 2."""
    root = run("findmnt", "--types", "cgroup2", "--first-only", "--noheadings", "--output", "TARGET").strip()
    group = Path(tempfile.mkdtemp(prefix="quorate-machine-", dir=root))
    group.chmod(0o755)
    return group


def remove_cgroup(group: Path) -> None:
    """Removes a group of either version and those below it, once their processes have ended."""

    def remove() -> bool:
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
        return True

    until(f"the processes of {group} have ended", remove, tolerate=(OSError,))
