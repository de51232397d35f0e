"""Restores, backups and drains beside data that is newer than they know."""

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from promise_case import Case, paused, shell, status, words
from quorate_harness import BACKUP_KEY, Node, form_cluster, until


def counter(events: Path) -> str:
    """Returns a program that commits a row at each start, and reports how many there are."""
    count = "CREATE TABLE IF NOT EXISTS starts (id); INSERT INTO starts VALUES (0); SELECT count(*) FROM starts"
    return "run = " + shell(f'sqlite3 "$QUORATE_DATABASE_MAIN" "{count}" >> {events}; exec sleep infinity')


class Restores(Case):
    def test_an_application_waits_while_its_snapshots_may_be_newer(self) -> None:
        snapshots = self.directory / "snapshots"
        snapshots.mkdir()
        backups = self.directory / "backups"
        (node,) = self.cluster("a", "--apps")
        node.run("secret", "set", "KEY", input="value")
        database = 'database.main = { path = "main.db", copies = 1 }'
        self.apply(node, self.program(), database, f'snapshots.to = "{snapshots}"', 'secrets = ["KEY"]')
        until("a snapshot is scheduled", lambda: b"scheduled" in node.attempt("app", "snapshot", "list", "shop").stdout)
        node.run("backup", "create", *BACKUP_KEY, backups)
        node.run("app", "snapshot", "create", "shop")
        node.run("backup", "create", *BACKUP_KEY, backups)
        node.stop()

        older = self.node("older", "--apps")
        self.assertRegex(
            older.run("backup", "restore", *BACKUP_KEY, backups, "--id", 1), "have newer data.*--id .* --increments"
        )
        self.assertEqual(status(older)["state"], "stopped")
        older.restart()
        held = until("the status has the reason", lambda: status(older).get("warnings"))
        self.assertIn("have newer data", held[0])
        self.assertNotIn("help", status(older))
        self.assertIn(b"have newer data", older.attempt("doctor").stdout)
        older.run("backup", "restore", snapshots / "shop", "--app", "shop", "--yes")
        older.run("app", "stop", "shop")
        until("it has stopped", lambda: status(older)["state"] == "stopped")
        self.assertNotIn("have newer data", str(status(older)))

        snapshots.rename(self.directory / "away")
        unmounted = self.node("unmounted", "--apps")
        self.assertIn("cannot be read", unmounted.run("backup", "restore", *BACKUP_KEY, backups))
        self.assertEqual(status(unmounted)["state"], "stopped")

        (self.directory / "away").rename(snapshots)
        newer = self.node("newer", "--apps")
        self.assertIn("both would write to", newer.run("backup", "restore", *BACKUP_KEY, backups))
        self.await_ready(newer)

        newer.stop()
        max((snapshots / "shop/backups").iterdir()).write_bytes(b"damaged")
        damaged = self.node("damaged", "--apps")
        self.assertRegex(damaged.run("backup", "restore", *BACKUP_KEY, backups), "may have newer data.*is damaged")
        self.assertEqual(status(damaged)["state"], "stopped")

    def test_a_restore_names_the_settings_that_it_reverts_and_spares_another_cluster(self) -> None:
        (node,) = self.cluster("a", "--apps")
        database = f'database.main = {{ path = "{self.directory}/main.db", copies = 1 }}'
        self.apply(node, self.program(), database)
        self.await_ready(node)
        backups = self.directory / "backups"
        node.run("backup", "create", *BACKUP_KEY, backups)
        restore = ["backup", "restore", *BACKUP_KEY, backups, "--app", "shop", "--yes"]
        (other,) = self.cluster("b", "--apps")
        self.assertIn(b"never overwrites a database", other.attempt(*restore).stderr)
        self.apply(node, self.program(), database, f'snapshots.to = "{self.directory}"')
        self.assertIn("reset or removed `snapshots` in", node.run(*restore))

    def test_backups_and_drains_heed_changes_to_a_stopped_application(self) -> None:
        first, second, _ = self.cluster("abc", "--apps")
        self.apply(first, self.program(), 'database.main.path = "main.db"')
        self.await_ready(first)
        first.retry("app", "move", "shop", first.id)
        ready = f"{first.id[:10]}.* ready since"
        until("it has moved", lambda: re.search(ready, first.attempt("app", "status", "shop").stdout.decode()))
        first.run("app", "stop", "shop")
        until("it has stopped", lambda: status(first)["state"] == "stopped")
        with closing(sqlite3.connect(self.directory / "a/apps/shop/files/main.db")) as database:
            database.execute("CREATE TABLE migrated (id)")
        copy = self.directory / "copy.db"
        second.run("app", "snapshot", "export", "shop", copy)
        self.assertIn(b"migrated", copy.read_bytes())
        self.assertIn("no other node has the change", second.json("node", "drain", first.id)["note"])

        first.run("node", "uncordon", first.id)
        first.run("app", "restore", "shop", "--from", copy, "--yes")
        self.assertIn(b"the only current copy", second.attempt("node", "drain", first.id).stderr)
        first.run("app", "start", "shop")
        until("the status advises", lambda: b"node uncordon" in first.attempt("app", "status", "shop").stdout)

    def test_an_older_file_at_a_new_path_is_not_used(self) -> None:
        (node,) = self.cluster("a", "--apps")
        files = node.data / "apps/shop/files"

        def apply(path: str) -> None:
            other = "new.db" if path == "old.db" else "old.db"
            database = f'database.main = {{ path = "{path}", copies = 1 }}'
            self.apply(node, counter(self.events), database, flags=["--without", other])

        apply("old.db")
        self.await_event("1")
        node.run("app", "stop", "shop")
        until("its replica has closed", lambda: '"closed"' in (files / "../database/main/replica").read_text())
        shutil.copy(files / "old.db", files / "new.db")
        apply("new.db")
        node.run("app", "start", "shop")
        self.await_event("2")

        apply("old.db")
        until("it waits", lambda: b"correct `path`" in node.attempt("app", "status", "shop").stdout)
        apply("new.db")
        self.assertEqual(self.await_event("3"), ["1", "2", "3"])

        node.run("app", "stop", "shop")
        node.run("app", "restore", "shop", "--from", shutil.copy(files / "old.db", self.directory), "--yes")
        apply("old.db")
        node.attempt("app", "start", "shop")
        until("it waits again", lambda: b"`path`" in node.attempt("app", "status", "shop").stdout)
        self.assertEqual(words(self.events), ["1", "2", "3"])

        # Another application of that name may have any path.
        node.run("app", "remove", "shop")
        apply("old.db")
        self.await_event("2", count=2)


class OldCopies(Case):
    def start_counting(self) -> tuple[Node, Node, Node]:
        """Starts two replicas, a third voter, and the program."""
        a, b, c = self.node("a", "--apps"), self.node("b", "--apps"), self.node("c")
        form_cluster([a, b, c])
        self.apply(a, counter(self.events), 'database.main.path = "main.db"')
        self.await_event("1")
        return a, b, c

    def copy(self, node: Node) -> Path:
        with paused(node):
            copy = node.data.with_suffix(".copy")
            shutil.copytree(node.data, copy, symlinks=True, ignore=shutil.ignore_patterns("*.sock"))
        return copy

    def put_back(self, node: Node, copy: Path) -> None:
        node.kill()
        shutil.rmtree(node.data)
        copy.rename(node.data)

    def add_again(self, node: Node, member: Node) -> None:
        until("it has heard the leader", lambda: re.search(b"[^,] have a member remove", node.attempt("doctor").stdout))
        member.retry("cluster", "remove", node.id)
        member.retry("cluster", "add", node.id)
        node.retry("reg", "put", "ready", "yes")

    def test_an_old_copy_waits_for_a_newer_replica(self) -> None:
        a, b, c = self.start_counting()
        copy = self.copy(a)
        c.retry("app", "restart", "shop")
        self.await_event("2")
        b.kill()
        self.put_back(a, copy)
        b.flags = ()
        b.start()
        a.start()
        self.add_again(a, c)
        until("it waits", lambda: b"is not the file that was replicated" in c.attempt("app", "status", "shop").stdout)
        b.stop()
        b.start("--apps")
        self.assertEqual(self.await_event("3"), ["1", "2", "3"])

    def test_the_replicas_of_a_stopped_application_can_be_moved(self) -> None:
        a, b, c = self.start_counting()
        c.retry("app", "stop", "shop")
        until("it has stopped", lambda: status(c)["state"] == "stopped")
        for node in (a, b):
            node.stop()
            self.put_back(node, self.copy(node))
            node.start()
            self.add_again(node, c)
        c.retry("app", "start", "shop")
        self.assertEqual(self.await_event("2"), ["1", "2"])

    def test_trusted_copies_keep_their_databases(self) -> None:
        nodes = self.start_counting()
        for node, copy in [(node, self.copy(node)) for node in nodes]:
            self.put_back(node, copy)
        for node in nodes:
            node.start()
        for node in nodes:
            node.attempt("doctor", "--trust-disk")
        self.assertEqual(self.await_event("2"), ["1", "2"])
