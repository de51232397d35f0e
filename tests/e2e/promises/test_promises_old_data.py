"""This version on data that 0.1 has stored. RELEASED is a colon-separated list of released binaries."""

import os
import unittest

from promise_case import BINARY, Case
from quorate_harness import Node, free_address, run

RELEASED = [path for path in os.environ.get("RELEASED", "").split(":") if path]
VERSION_0_1 = next((path for path in RELEASED if run(path, "--version").startswith("quorate 0.1.1")), "")
DATABASE = 'database.main = { path = "main.db", copies = 1 }'

if not VERSION_0_1:
    print("NOT RUN: the data of 0.1, which needs the binary of commit 75a002d in RELEASED", flush=True)


@unittest.skipUnless(VERSION_0_1, "RELEASED has no binary of 0.1.1")
class OldData(Case):
    def old(self, *flags: object) -> Node:
        return self.enterContext(Node(VERSION_0_1, self.directory / "old", *flags, listen=free_address()).start())

    def test_a_path_that_only_that_release_accepts_keeps_working(self) -> None:
        node = self.old("--apps")
        node.run("cluster", "init")
        self.apply(node, self.program(), DATABASE.replace("main.db", "~/main.db"))
        self.await_ready(node)
        backup = self.directory / "backup"
        node.run("backup", "create", backup)
        node.binary = BINARY
        node.restart()
        self.await_event("start", 2)
        self.node("restored", "--apps").run("backup", "restore", backup)
        self.await_event("start", 3)

    def test_revisions_grow_from_a_restore_of_an_old_backup_to_that_of_a_new_one(self) -> None:
        node = self.old()
        node.run("cluster", "init")
        backups = self.directory / "backups"
        node.retry("backup", "create", backups)
        node.binary = BINARY
        node.restart()
        node.retry("reg", "put", "key", "value")
        node.run("backup", "create", backups)
        revisions = []
        for number in ("1", "2"):
            restored = self.node(number)
            restored.run("backup", "restore", backups, "--id", number)
            revisions.append(restored.retry("reg", "put", "key", "value")["revision"])
        self.assertLess(*revisions)
