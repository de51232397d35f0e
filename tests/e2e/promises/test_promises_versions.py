"""Nodes of the last release, whose binary is in QUORATE_PREVIOUS, beside this version."""

import os
import unittest

from promise_case import BINARY, Case
from quorate_harness import Node, free_address, until

PREVIOUS = os.environ.get("QUORATE_PREVIOUS", "")
DATABASE = 'database.main = { path = "main.db", copies = 1 }'

if not PREVIOUS:
    print("NOT RUN: mixed versions, which need the last release's binary in QUORATE_PREVIOUS", flush=True)


@unittest.skipUnless(PREVIOUS, "QUORATE_PREVIOUS is not set")
class LastRelease(Case):
    def old(self, *flags: object) -> Node:
        return self.enterContext(Node(PREVIOUS, self.directory / "old", *flags, listen=free_address()).start())

    def assert_refused(self, node: Node, *arguments: object) -> None:
        done = node.attempt(*arguments)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(b"an older version", done.stderr)

    def test_a_new_setting_waits_for_every_member(self) -> None:
        (node,) = self.cluster("a", "--apps")
        old = self.old("--apps")
        old.join(node)
        node.run("cluster", "add", old.id)
        definition = self.directory / "newer.toml"
        new_setting = 'files = ["uploads"]\nsync_replies = "writes"'
        definition.write_text(f'name = "shop"\n{self.program()}\n{DATABASE}\n{new_setting}')
        self.apply(node, self.program(), DATABASE)
        until("the old node is known", lambda: old.id in node.run("app", "explain", "shop", "--json"))
        self.assert_refused(node, "app", "apply", definition)
        old.binary = BINARY
        old.restart()
        node.retry("app", "apply", definition)
