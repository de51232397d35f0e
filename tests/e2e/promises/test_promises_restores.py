"""A full restore beside an application's snapshots."""

from promise_case import Case, status
from quorate_harness import until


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
        node.run("backup", "create", backups)
        node.run("app", "snapshot", "create", "shop")
        node.run("backup", "create", backups)
        node.stop()

        older = self.node("older", "--apps")
        self.assertIn("its snapshots have newer data", older.run("backup", "restore", backups, "--id", 1))
        self.assertEqual(status(older)["state"], "stopped")
        self.assertIn("secret set KEY", older.run("backup", "restore", snapshots / "shop", "--app", "shop", "--yes"))

        snapshots.rename(self.directory / "away")
        unmounted = self.node("unmounted", "--apps")
        self.assertIn("cannot be read", unmounted.run("backup", "restore", backups))
        self.assertEqual(status(unmounted)["state"], "stopped")

        (self.directory / "away").rename(snapshots)
        newer = self.node("newer", "--apps")
        self.assertNotIn("snapshots", newer.run("backup", "restore", backups))
        newer.run("secret", "set", "KEY", input="value")
        self.await_ready(newer)
