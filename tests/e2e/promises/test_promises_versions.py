"""Nodes of the last release, whose binary is in QUORATE_PREVIOUS, and of 0.1, beside this version."""

import os
import unittest

from promise_case import BINARY, Case
from quorate_harness import Node, form_cluster, free_address, run, until

PREVIOUS = os.environ.get("QUORATE_PREVIOUS", "")
RELEASED = [path for path in os.environ.get("RELEASED", "").split(":") if path]
# It lacks what these tests need an old node to lack, such as release commands and etcd's users.
VERSION_0_1 = next((path for path in RELEASED if run(path, "--version").startswith("quorate 0.1.1")), "")
DATABASE = 'database.main = { path = "main.db", copies = 1 }'
NEW_KEY = 'release = ["true"]'

if not PREVIOUS:
    print("NOT RUN: mixed versions, which need the last release's binary in QUORATE_PREVIOUS", flush=True)
if not VERSION_0_1:
    print("NOT RUN: nodes of 0.1, which need the binary of commit 75a002d in RELEASED", flush=True)


class MixedVersions(Case):
    old_binary: str

    def old(self, *flags: object) -> Node:
        return self.enterContext(Node(self.old_binary, self.directory / "old", *flags, listen=free_address()).start())

    def assert_refused(self, node: Node, *arguments: object) -> None:
        done = node.attempt(*arguments)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(b"an older version", done.stderr)


@unittest.skipUnless(PREVIOUS, "QUORATE_PREVIOUS is not set")
class LastRelease(MixedVersions):
    old_binary = PREVIOUS

    def test_tiers_of_history_wait_for_every_member(self) -> None:
        (node,) = self.cluster("a", "--apps")
        old = self.old("--apps")
        old.join(node)
        node.run("cluster", "add", old.id)
        definition = self.directory / "tiers.toml"
        definition.write_text(f'name = "shop"\n{self.program()}\n{DATABASE}\nhistory.seconds = "1h"')
        self.apply(node, self.program(), DATABASE)
        until("the old node is known", lambda: old.id in node.run("app", "explain", "shop", "--json"))
        self.assert_refused(node, "app", "apply", definition)
        old.binary = BINARY
        old.restart()
        node.retry("app", "apply", definition)


@unittest.skipUnless(VERSION_0_1, "RELEASED has no binary of 0.1.1")
class EarlierRelease(MixedVersions):
    old_binary = VERSION_0_1

    def test_commands_notice_a_node_that_was_not_restarted(self) -> None:
        node = self.old()
        node.run("cluster", "init")
        node.retry("doctor", "--strict")
        node.binary = BINARY
        self.assertIn("restart the node", node.run("doctor"))
        self.assertFalse(node.succeeds("doctor", "--strict"))
        self.assertIn(b"restart the node", node.attempt("status").stderr)
        self.assert_refused(node, "scrub")
        node.restart()
        node.retry("doctor", "--strict")

    def test_an_old_member_that_cannot_read_a_definition_is_named(self) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), DATABASE, NEW_KEY)
        self.await_ready(node)
        backup = self.directory / "backup"
        node.run("backup", "create", backup)
        old = self.old("--apps")
        old.join(node)
        node.run("cluster", "add", old.id)
        node.run("app", "apply", "-", input='name = "sleeper"\nrun = ["sleep", "infinity"]')
        until("the status warns", lambda: b"an older version" in node.attempt("app", "status", "shop").stdout)
        self.assertFalse(node.succeeds("doctor", "--strict"))
        self.assert_refused(node, "backup", "restore", backup, "--app", "shop", "--yes")

    def test_an_old_member_is_not_called_unreachable_and_gets_no_new_definition_from_a_zone(self) -> None:
        node = self.node("a", "--apps")
        old = self.old("--apps")
        form_cluster([node, old])
        node.run("app", "apply", "-", input=f'name = "sleeper"\n{self.program()}\nplace.nodes = ["{old.id}"]')
        self.await_ready(node)
        self.assert_refused(node, "app", "exec", "sleeper", "--", "true")
        self.assertIn("an older version", node.json("app", "usage", "sleeper")["problem"])
        (far,) = self.cluster("f", "--apps")
        self.apply(far, self.program(), DATABASE, NEW_KEY)
        self.await_ready(far)
        self.assert_refused(node, "zone", "follow", far.text("zone", "invite", "shop"))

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
