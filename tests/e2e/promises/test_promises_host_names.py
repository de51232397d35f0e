"""A definition's `hostname`. The tests need root."""

import os
import shutil
import socket
import sys
import tomllib
import unittest
from pathlib import Path

from promise_case import BINARY, Case, shell, words
from quorate_harness import Node, run, until
from trace_nodes import ENVIRONMENT

NOBODY = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
# Root without the capability to create namespaces, as in a container.
SANDBOX = ["setpriv", "--bounding-set=-sys_admin"]
SEEN = "$(uname -n)/$HOSTNAME/$(getent ahostsv4 queue | awk '{print $1; exit}')"
FIXED = "queue.test/queue.test/127.0.0.1"


def setUpModule() -> None:
    if os.geteuid() != 0:
        print("NOT RUN: host names, which need root", file=sys.stderr)
        raise unittest.SkipTest("needs root")


class HostNames(Case):
    def start(self, wrapper: list[str], owner: int = 0) -> Node:
        self.directory.chmod(0o777)
        self.events.touch()
        self.events.chmod(0o666)
        data = self.directory / "a"
        data.mkdir()
        os.chown(data, owner, owner)
        # The build's directory may be closed to other users.
        node = Node(shutil.copy(BINARY, self.directory), data, "--apps")
        self.enterContext(node.start(wrapper=wrapper, env=ENVIRONMENT | {"HOSTNAME": "machine"}))
        node.run("cluster", "init")
        return node

    def note(self, who: str, then: str = ":") -> str:
        return shell(f"echo {who}={SEEN} >> {self.events}; {then}")

    def check_every_command(self, node: Node, *lines: str) -> None:
        machine = socket.gethostname(), Path("/etc/hosts").read_text()
        self.apply(
            node,
            'hostname = "queue.test"',
            f"run = {self.note('program', 'exec sleep infinity')}",
            f"release = {self.note('release')}",
            f"health.named.run = {self.note('check')}",
            *lines,
        )
        for who in ["release", "program", "check"]:
            self.await_event(f"{who}={FIXED}")
        self.await_ready(node)
        self.assertEqual(node.text("app", "exec", "shop", "--", "sh", "-c", f"echo {SEEN}"), FIXED)
        self.assertEqual((socket.gethostname(), Path("/etc/hosts").read_text()), machine)

    def test_a_program_with_its_own_user_has_the_name(self) -> None:
        self.check_every_command(self.start([]), 'user = "nobody"')

    def test_a_node_without_root_gives_the_name_behind_the_commit_gate(self) -> None:
        node = self.start(NOBODY, 65534)
        self.check_every_command(node, 'database.main = { path = "main.db", copies = 1 }')
        commit = "id -u; sqlite3 $QUORATE_DATABASE_MAIN 'CREATE TABLE t (x); SELECT count(*) FROM t'"
        self.assertEqual(node.run("app", "exec", "shop", "--", "sh", "-c", commit).split(), ["65534", "0"])

    def test_the_name_and_the_data_stay_after_a_move(self) -> None:
        nodes = self.cluster("abc", "--apps")
        keep = "mkdir -p $QUORATE_FILES_1/$(uname -n); cd $QUORATE_FILES_1/$(uname -n); echo >> starts"
        program = shell(f"{keep}; echo starts=$(wc -l < starts) >> {self.events}; exec sleep infinity")
        lines = [f"run = {program}", 'files = ["data"]', f"hooks.after_move = {self.note('hook')}"]
        self.apply(nodes[0], 'hostname = "queue.test"', *lines, f'place.nodes = ["{nodes[0].id}", "{nodes[1].id}"]')
        self.await_ready(nodes[0])
        self.await_event("starts=1")
        first = nodes[0].text("app", "exec", "shop", "--", "sh", "-c", "echo $QUORATE_NODE")
        other = nodes[1] if first == nodes[0].id else nodes[0]
        nodes[0].retry("app", "move", "shop", other.id)
        self.await_event("starts=2")
        self.await_event(f"hook={FIXED}")
        self.assertNotIn("host name", nodes[0].run("app", "status", "shop"))

    def test_data_that_is_named_after_the_machine_gets_a_warning(self) -> None:
        node = self.start(["unshare", "--uts", "sh", "-c", 'hostname oak; exec "$@"', "sh"])
        program = shell("mkdir $QUORATE_FILES_1/broker@$(uname -n); exec sleep infinity")
        self.apply(node, f"run = {program}", 'files = ["data"]', 'database.main = { path = "main.db", copies = 1 }')
        until("it warns", lambda: b'hostname = "oak"' in node.attempt("app", "status", "shop").stdout)

    def test_a_node_that_cannot_give_the_name_refuses_it(self) -> None:
        node = self.start(SANDBOX)
        with self.assertRaisesRegex(Exception, "`hostname` needs root or user namespaces"):
            self.apply(node, self.program(), 'hostname = "queue"')
        self.assertEqual(words(self.events), [])

    def test_init_sets_the_name_only_where_it_works(self) -> None:
        binary = self.start([]).binary
        for wrapper, name in [([], "shop"), (NOBODY, "shop"), (SANDBOX, None)]:
            text = run(*wrapper, binary, "app", "init", "shop", "--output", "-", "--", "true", cwd=self.directory)
            self.assertEqual(tomllib.loads(text).get("hostname"), name)
