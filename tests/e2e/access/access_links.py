"""Replaces each path in a program's directories by a link, before a start, a switchover, a restore and a backup.

The nodes run as root and the program as `nobody`, who owns the links. They lead to files of root, which must be neither
changed nor copied.
"""

import argparse
import os
import pwd
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from subprocess import TimeoutExpired

from quorate_harness import BACKUP_KEY, Node, form_cluster, until

USER = pwd.getpwnam("nobody")
SECRET = b"only root may read this"
PROGRAM = 'date +%N > "$QUORATE_FILES_1/upload"; sqlite3 "$QUORATE_DATABASE_MAIN" "{}" && exec sleep 600'
SQL = "create table if not exists t(v); insert into t values (1)"
# What SQLite and the node may put beside a file.
SUFFIXES = ["-wal", "-shm", "-journal", ".tmp", "-wal.tmp", ".new"]
STEP_LIMIT_S = 4


class Site:
    def __init__(self, binary: Path, root: Path, cleanup: ExitStack) -> None:
        root.chmod(0o755)
        self.root = root
        self.private = root / "private"
        self.private.mkdir(0o700)
        for name in ("main.db", "clean.db"):
            with closing(sqlite3.connect(self.private / name, isolation_level=None)) as database:
                database.execute("create table t(v)")
                database.execute("insert into t values (?)", [SECRET if name == "main.db" else 0])
        (self.private / "upload").write_bytes(SECRET)
        self.clean = (self.private / "clean.db").rename(root / "clean.db")
        self.intact = self.private_state()
        self.nodes = [cleanup.enter_context(Node(binary, root / name, "--apps")).start() for name in ("a", "b")]
        for node in self.nodes:
            node.data.chmod(0o711)
        form_cluster(self.nodes)
        (root / "shop.toml").write_text(
            f"name = 'shop'\nrun = ['sh', '-c', '''{PROGRAM.format(SQL)}''']\nuser = 'nobody'\nfiles = ['uploads']\n"
            "stop_within = '1s'\ndatabase.main = { path = 'main.db', copies = 2 }\n"
        )
        self.nodes[0].retry("app", "apply", root / "shop.toml")
        self.primary = until("the program runs", self.find_primary)
        self.standby = next(node for node in self.nodes if node is not self.primary)
        until("there is a replica", lambda: (self.files(self.standby) / "main.db").exists())

    def files(self, node: Node) -> Path:
        return node.data / "apps/shop/files"

    def find_primary(self) -> Node | None:
        return next((node for node in self.nodes if (self.files(node) / "uploads/upload").exists()), None)

    def private_state(self) -> dict[str, object]:
        def state(path: Path) -> object:
            it = path.lstat()
            return it.st_mode, it.st_uid, it.st_ctime_ns, path.is_file() and path.read_bytes()

        return {path.name: state(path) for path in (self.private, *self.private.iterdir())}

    def plant(self, name: str) -> None:
        for node in self.nodes:
            path = self.files(node) / name
            # The node may be writing there.
            with suppress(OSError):
                target = self.private if path.is_dir() else self.private / ("main.db" if ".db" in name else "upload")
                if path.is_dir() and not path.is_symlink():
                    shutil.rmtree(path)
                link = self.root / "link"
                link.unlink(missing_ok=True)
                link.symlink_to(target)
                os.lchown(link, USER.pw_uid, USER.pw_gid)
                link.rename(path)

    def attempt(self, node: Node, *arguments: object) -> None:
        """The command may fail or wait: the link has ruined the application."""
        with suppress(TimeoutExpired):
            node.attempt(*arguments, timeout=STEP_LIMIT_S)

    def steps(self) -> dict[str, Callable[[], None]]:
        restore = ["app", "restore", "shop", "--from", self.clean, "--yes"]
        return {
            "backup": lambda: self.attempt(self.primary, "backup", "create", *BACKUP_KEY, f"{self.root}/backups/"),
            "restore": lambda: self.attempt(self.primary, *restore),
            "restart": lambda: self.attempt(self.primary, "app", "restart", "shop"),
            "switchover": lambda: self.attempt(self.primary, "app", "move", "shop", self.standby.id),
            "start": lambda: self.standby.restart(),
        }

    def copies_of_secret(self) -> list[Path]:
        found = []
        for folder, _, names in os.walk(self.root):
            for path in (Path(folder, name) for name in names):
                with suppress(OSError):
                    if path.is_file() and not path.is_symlink() and SECRET in path.read_bytes():
                        found.append(path)
        return [path for path in found if path.parent != self.private]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("names", nargs="*", help="paths in the program's directory; by default, all")
    options = parser.parse_args()
    failures = 0
    names = options.names or ["main.db", "uploads", "uploads/upload", *(f"main.db{it}" for it in SUFFIXES)]
    for name in names:
        with ExitStack() as cleanup:
            root = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
            site = Site(options.binary.resolve(), root, cleanup)
            for step, run in site.steps().items():
                site.plant(name)
                run()
                is_changed = site.private_state() != site.intact
                copies = site.copies_of_secret()
                if is_changed or copies:
                    print(f"FAILED {name} at {step}: root's files changed: {is_changed}; copied to: {copies}")
                    failures += 1
                    break
            else:
                print(f"{name}: ok", flush=True)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
