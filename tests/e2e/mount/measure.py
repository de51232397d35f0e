"""Measures a mount beside the disk: QUORATE=BINARY cargo xtask python tests/e2e/mount/measure.py [GIGABYTES]"""

import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from quorate_harness import TARGET
from test_mount import Node, eventually


def evict(root):
    """Removes the files below `root` from the page cache."""
    os.sync()
    for path in (it for it in root.rglob("*") if it.is_file()):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def read_rate(path):
    started, size = time.monotonic(), 0
    with path.open("rb", buffering=0) as file:
        while piece := file.read(1 << 20):
            size += len(piece)
    return f"{size / 1e6 / (time.monotonic() - started):.0f} MB/s"


def timed(work):
    started = time.monotonic()
    work()
    return time.monotonic() - started


def measure(root, one, two):
    (root / "local").mkdir()
    with (root / "local/large").open("wb") as file:
        for _ in range(int(sys.argv[1] if sys.argv[1:] else 1) * 1000):
            file.write(os.urandom(1_000_000))
    print(f"writing: {timed(lambda: shutil.copy(root / 'local/large', one.files)):.1f} s")
    for _ in range(3):
        for directory in (root / "local", one.data, one.files):
            evict(directory)
        print("reading: disk", read_rate(root / "local/large"), "mount", read_rate(one.files / "large"))
    (one.files / "large").unlink()
    print(f"1,000 small files: {timed(lambda: [(one.files / str(n)).write_text('x') for n in range(1000)]):.1f} s")

    two.join(one)
    eventually((two.files / "999").stat)
    delays = []
    for size in range(2, 52):
        (one.files / "999").write_bytes(bytes(size))
        started = time.monotonic()
        while (two.files / "999").stat().st_size != size:
            time.sleep(0.005)
        delays.append(time.monotonic() - started)
    print(f"a change is visible to `stat` on another node after at most {max(delays):.2f} s")


with tempfile.TemporaryDirectory(dir=TARGET) as directory:
    nodes = [Node(Path(directory, name).resolve()) for name in ("one", "two")]
    try:
        measure(Path(directory), *nodes)
    finally:
        for node in nodes:
            node.close()
