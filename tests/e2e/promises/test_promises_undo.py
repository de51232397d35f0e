"""Failed migrations are undone, a restore has one instant, and nothing starts on outdated data."""

import os
import subprocess
import time
import unittest

from promise_case import Case, shell, status, words
from quorate_harness import BACKUP_KEY, Node, retry, until

SQL = 'sqlite3 -cmd ".timeout 30000" "$QUORATE_DATABASE_MAIN"'
COVERS = "${QUORATE_FILES_1:-$QUORATE_VOLUME_COVERS}"
DAMAGE = f"{SQL} 'DROP TABLE books'; rm {COVERS}/*; echo junk > {COVERS}/junk"


def execute(node: Node, script: str) -> list[str]:
    return retry(lambda: node.run("app", "exec", "shop", "--", "sh", "-c", script)).split()


def add_book(node: Node, title: str) -> None:
    insert = f"CREATE TABLE IF NOT EXISTS books (title); INSERT INTO books VALUES ('{title}')"
    execute(node, f'echo cover > {COVERS}/{title} && {SQL} "{insert}"')


def contents(node: Node) -> tuple[list[str], list[str]]:
    return execute(node, f"{SQL} 'SELECT title FROM books ORDER BY 1'"), execute(node, f"ls {COVERS}")


class Library(Case):
    data = ('database.main.path = "main.db"', 'files = ["covers"]')

    def deploy(self, node: Node, *lines: str) -> subprocess.CompletedProcess[bytes]:
        definition = self.directory / "shop.toml"
        definition.write_text("\n".join(['name = "shop"', *lines]))
        return node.attempt("deploy", definition)

    def open(self, names: str, *lines: str) -> list[Node]:
        nodes = self.cluster(names, "--apps")
        done = self.deploy(nodes[0], self.program(), *self.data, *lines)
        self.assertEqual(done.returncode, 0, done.stderr)
        add_book(nodes[0], "emma")
        return [*nodes]


class Migrations(Library):
    def test_a_failed_migration_is_undone_with_its_files(self) -> None:
        (node,) = self.open("a")
        failed = self.deploy(node, self.program("new"), *self.data, "release = " + shell(f"{DAMAGE}; exit 2"))
        self.assertIn(b"The changes of the release command were undone", failed.stderr)
        self.assertEqual(contents(node), (["emma"], ["emma"]))
        add_book(node, "ulysses")
        node.run("app", "restart", "shop")
        self.await_event("start", 3)
        self.assertEqual(contents(node), (["emma", "ulysses"],) * 2)

    def test_a_deploy_that_leaves_the_application_stopped_undoes_its_migration_first(self) -> None:
        (node,) = self.open("a")
        node.run("app", "stop", "shop")
        failed = self.deploy(node, self.program("new"), *self.data, "release = " + shell(f"{DAMAGE}; exit 2"))
        self.assertIn(b"is stopped. The changes of the release command were undone", failed.stderr)
        node.run("app", "start", "shop")
        self.assertEqual(contents(node), (["emma"], ["emma"]))

    def test_a_standby_undoes_the_migration_of_a_node_that_has_died(self) -> None:
        nodes = self.open("abc")
        until("all are in sync", lambda: nodes[0].run("app", "status", "shop").count("has every commit") >= 4)
        # The standbys' regular restore points lack this one.
        add_book(nodes[0], "ulysses")
        ran_on = self.directory / "ran-on"
        replicate = f"sync {COVERS}/junk {COVERS}; {SQL} 'CREATE TABLE t (x)'"
        script = f"[ -e {ran_on} ] && exit 0; {DAMAGE}; {replicate}; echo $QUORATE_NODE > {ran_on}; sleep 600"
        self.apply(nodes[0], self.program("new"), *self.data, "release = " + shell(script))
        (first,) = until("the migration has done damage", lambda: words(ran_on))
        primary, standby, _ = sorted(nodes, key=lambda it: it.id != first)
        primary.kill()
        self.await_event("new")
        # This also removes the mounts that it has left.
        primary.start()
        self.assertEqual(contents(standby), (["emma", "ulysses"],) * 2)

    def test_the_writes_of_a_version_on_trial_are_kept(self) -> None:
        (node,) = self.open("a")
        crashing = "run = " + shell(f"""{SQL} "INSERT INTO books VALUES ('walden')"; sleep 2; exit 1""")
        failed = self.deploy(node, crashing, *self.data, "release = " + shell(f"{SQL} 'CREATE TABLE authors (name)'"))
        self.assertIn(b"remain, because a version has started since", failed.stderr)
        self.assertIn(b"--before-release", failed.stderr)
        self.assertIn("walden", contents(node)[0])


class Restores(Library):
    def test_rows_return_with_their_files(self) -> None:
        (node,) = self.open("a")
        # This spans two restore points of each part.
        for number in range(24):
            add_book(node, f"b{number:02}")
            time.sleep(1)
        at = time.strftime("%F %T", time.gmtime())
        execute(node, f"{SQL} 'DELETE FROM books'; rm {COVERS}/*")
        alone = node.attempt("app", "restore", "shop", "--at", at, "--database", "main", "--yes")
        self.assertIn(b"leave out `--database`", alone.stderr)
        node.run("app", "restore", "shop", "--at", at, "--yes")
        rows, files = contents(node)
        self.assertGreater(len(rows), 1)
        self.assertLessEqual(set(rows), set(files))
        # Only a book that was being added can have its file alone.
        self.assertLessEqual(len(files) - len(rows), 1)

    def test_nothing_starts_on_a_backup_that_is_older_than_the_snapshots(self) -> None:
        (self.directory / "snapshots").mkdir()
        snapshots = f'snapshots.to = "{self.directory}/snapshots"'
        (old,) = self.open("a", snapshots)
        backup = self.directory / "backup"
        old.run("backup", "create", *BACKUP_KEY, backup)
        add_book(old, "ulysses")
        old.run("app", "snapshot", "create", "shop")
        old.stop()

        node = self.node("b", "--apps")
        node.run("backup", "restore", *BACKUP_KEY, backup)

        def assert_refused(done: subprocess.CompletedProcess[bytes]) -> None:
            self.assertEqual(done.returncode, 4, done.stderr)
            self.assertIn(b"have newer data", done.stderr)

        assert_refused(node.attempt("app", "start", "shop"))
        assert_refused(node.attempt("app", "restart", "shop"))
        assert_refused(self.deploy(node, self.program("new"), *self.data, snapshots))
        self.apply(node, self.program("new"), *self.data, snapshots)
        node.run("app", "rollback", "shop")
        self.assertIn("have newer data", node.run("backup", "restore", *BACKUP_KEY, backup, "--app", "shop", "--yes"))
        self.assertEqual(status(node)["state"], "stopped")
        node.run("app", "remove", "shop")
        assert_refused(node.attempt("app", "apply", self.directory / "shop.toml"))
        self.assertEqual(words(self.events), ["start"])

        node.run("backup", "restore", self.directory / "snapshots/shop", "--app", "shop", "--yes")
        self.assertEqual(contents(node), (["emma", "ulysses"],) * 2)
        node.stop()

        other = self.node("c", "--apps")
        other.run("backup", "restore", *BACKUP_KEY, backup)
        other.run("app", "start", "shop", "--force")
        self.assertEqual(contents(other), (["emma"], ["emma"]))


@unittest.skipUnless(os.geteuid() == 0, "only root can mount a volume")
class Volumes(Library):
    data = ('database.main.path = "main.db"', 'volume.covers = { path = "covers", size = "64MiB" }')
    test_a_standby_undoes_the_migration = Migrations.test_a_standby_undoes_the_migration_of_a_node_that_has_died
    test_rows_return_with_their_files = Restores.test_rows_return_with_their_files
