"""Time and memory of backup and restore.

    cargo xtask python tests/e2e/backup/bench.py QUORATE [KEYS MEGABYTES]...

For each size, one node with that many keys and an application database is backed up into a folder, backed up again after
a small change, verified, and restored on an empty node. A copy of the database with fsync is timed for comparison.
"""

import json
import os
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from quorate_harness import Node, until


def megabytes(pid: int, field: str) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) // 1_000


def measure(label: str, node: Node, *args: str) -> None:
    # Resets the peak resident size.
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    before, start, peak = megabytes(node.process.pid, "VmRSS"), time.monotonic(), 0
    with subprocess.Popen(node.command("--json", "backup", *args), stdout=subprocess.PIPE) as command:
        while command.poll() is None:
            try:
                peak = megabytes(command.pid, "VmHWM")
            except (StopIteration, OSError):
                pass
            time.sleep(0.01)
        assert command.returncode == 0 and command.stdout
        written = json.loads(command.stdout.readline()).get("stored_bytes")
    seconds, grown = time.monotonic() - start, megabytes(node.process.pid, "VmHWM") - before
    stored = f", {written / 1e6:.1f} MB written" if written else ""
    print(f"  {label:<16} {seconds:6.2f} s, command {peak} MB, node {before} + {grown} MB{stored}", flush=True)


def run(binary: Path, keys: int, size_mb: int, root: Path, cleanup: ExitStack) -> None:
    old = cleanup.enter_context(Node(binary, root / "old", "--apps")).start()
    new = cleanup.enter_context(Node(binary, root / "new", "--apps")).start()
    with open(root / "rows", "w") as rows:
        for n in range(keys):
            print(f'{{"key":"row/{n:08}","type":"register","value":"{os.urandom(50).hex()}"}}', file=rows)
    old.run("import", root / "rows", timeout=None)
    file = old.data / "apps/shop/files/shop.db"
    file.parent.mkdir(parents=True)
    with closing(sqlite3.connect(file)) as db:
        db.executescript(f"""create table t as with recursive n(i) as (select 1 union all select i + 1 from n
            where i < {size_mb * 1_000}) select randomblob(1000) from n; pragma journal_mode=wal;""")
    start = time.monotonic()
    subprocess.run(["dd", f"if={file}", f"of={root}/copy", "bs=1M", "conv=fsync", "status=none"], check=True)
    print(f"{keys} keys, database of {file.stat().st_size / 1e6:.0f} MB (copied in {time.monotonic() - start:.2f} s)")
    (root / "copy").unlink()
    definition = 'name = "shop"\nrun = ["sleep", "3600"]\ndatabase.main = { path = "shop.db", copies = 1, keep = "0s" }'
    (root / "shop.toml").write_text(definition)
    old.run("cluster", "init")
    old.run("app", "apply", str(root / "shop.toml"))
    until("the application runs", lambda: old.succeeds("app", "status"), 300)
    folder = f"{root}/backups/"
    measure("backup", old, "create", folder)
    old.run("put", f"row/{keys // 2:08}", "changed")
    measure("repeated backup", old, "create", folder)
    measure("verify", old, "verify", folder, "--id", "2")
    measure("restore", new, "restore", folder, "--stopped")
    assert new.text("get", f"row/{keys // 2:08}") == "changed"
    assert new.text("get", f"row/{keys - 1:08}") == old.text("get", f"row/{keys - 1:08}")


def main() -> None:
    sizes = [int(number) for number in sys.argv[2:]] or [300_000, 100, 3_000_000, 1_000]
    for keys, size_mb in zip(sizes[::2], sizes[1::2], strict=True):
        with tempfile.TemporaryDirectory() as root, ExitStack() as cleanup:
            run(Path(sys.argv[1]).resolve(), keys, size_mb, Path(root), cleanup)


if __name__ == "__main__":
    main()
