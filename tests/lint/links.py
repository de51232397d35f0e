"""Forbids `std::fs` where a node that may be root works on a program's databases.

Its functions follow the links that the program has made. `quorate_platform::fs` has the same functions, and does not.
"""

import re
import subprocess
import sys
from pathlib import Path

GUARDED = [
    "runtime-tokio/daemon/replication/database/src",
    "runtime-tokio/daemon/apps/replicas/src",
]
# Its types may be named: they open nothing.
TYPES = r"(?:File|FileTimes|Metadata)\b"
FORBIDDEN = re.compile(rf"\b(?:std|tokio)::fs\b(?!::{TYPES};)|\bFile::(?:open|create\w*)\(|\)\s*\.open\(&?[\w.]*path\)")


def main() -> int:
    found = []
    for name in subprocess.check_output(["git", "ls-files", *GUARDED], text=True).splitlines():
        if "tests" in name:
            continue
        source = Path(name).read_text().partition("#[cfg(test)]\nmod tests {")[0]
        for match in FORBIDDEN.finditer(source):
            line = source.count("\n", 0, match.start()) + 1
            found.append(f"{name}:{line}: use quorate_platform::fs, which does not follow a program's links")
    print(*found, sep="\n", end="\n" if found else "")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
