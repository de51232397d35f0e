"""No backup, snapshot, list or import takes a registry that is still being filled for a whole one."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

from quorate_harness import BACKUP_KEY
from servers import Case, EtcdError, Node, b64, etcdctl, eventually

KEYS = 6_000
MARK = ".quorate/incomplete"


def findings(node: Node) -> dict[str, str]:
    """Returns what `doctor` fails or warns of, by check."""
    checks = map(json.loads, node.attempt("--json", "doctor").stdout.splitlines())
    return {it["check"]: it["finding"] for it in checks if not it.get("ok", True) or it.get("warning")}


class Incomplete(Case):
    def setUp(self) -> None:
        super().setUp()
        self.etcd = self.servers.etcd()
        self.url = self.etcd.url.replace("http", "etcd")
        self.folder = f"{self.servers.root}/backups/"

    def fill(self) -> None:
        for batch in range(KEYS // 100):
            puts = [{"key": b64(f"jobs/{batch}/{it}"), "value": b64(os.urandom(5_000))} for it in range(100)]
            self.etcd.gateway().call("kv/txn", success=[{"request_put": put} for put in puts])

    def snapshot(self) -> Path:
        self.fill()
        file = self.servers.root / "etcd.db"
        etcdctl(self.etcd, "snapshot", "save", file)
        return file

    def importer(self, node: Node, *flags: str) -> subprocess.Popen[bytes]:
        command = node.command("reg", "import", "--from", self.url, *flags)
        importer = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        self.addCleanup(importer.kill)
        return importer

    def stopped_load(self, node: Node) -> Node:
        """Returns a node that was killed during its load, and restarted without the snapshot."""
        node.start("--etcd-snapshot", self.snapshot())
        eventually(lambda: node.json("cluster", "status").get("keys", 0) > 100)
        node.kill()
        return node.start()

    def check_restore(self, backup: Path | str, *key: str) -> None:
        """The backup is restored only on request, and its registry stays marked until it is accepted."""
        node = self.servers.add(Node).start()
        self.fails(4, "part of the registry", node, "backup", "restore", *key, backup)
        self.assertIsNone(node.json("cluster", "status")["cluster"])
        restored = node.json("backup", "restore", *key, backup, "--allow-incomplete")
        self.assertIn("part of the registry", restored["left_out"][0])
        self.assertIn(f"quorate reg delete {MARK}", " ".join(restored["todo"]))
        self.refused(14, "the registry is incomplete", node.gateway().put, "early")
        self.assertIn("comes from a backup", findings(node)["registry"])
        node.run("reg", "delete", MARK)
        node.gateway().put("accepted")
        self.assertNotIn("registry", findings(node))

    def test_the_first_scheduled_backup_waits_for_the_snapshot(self) -> None:
        node = self.servers.add(Node)
        node.data.mkdir(mode=0o700, exist_ok=True)
        (node.data / "quorate.toml").write_text(f'backup = "{self.folder}"\n')
        self.stopped_load(node)
        eventually(lambda: "still loading" in findings(node).get("registry", ""))
        self.assertIn("still loading", node.attempt("status").stdout.decode())
        # The schedule looks once a second.
        time.sleep(3)
        self.assertFalse(node.succeeds("backup", "list", self.folder))
        node.stop()
        node.start("--etcd-snapshot", self.servers.root / "etcd.db")
        (backup,) = eventually(lambda: node.documents("backup", "list", self.folder))
        self.assertEqual((backup["complete"], backup["registry_keys"]), (True, KEYS))

    def test_a_backup_during_a_load_is_marked(self) -> None:
        node = self.stopped_load(self.servers.add(Node))
        eventually(lambda: "registry" in findings(node))
        self.fails(1, "still loading its snapshot", node, "backup", "create", *BACKUP_KEY, self.folder)
        self.fails(4, "still loading its snapshot", node, "reg", "import", "--from", self.url, "--replace")
        self.check_restore(self.folder, *BACKUP_KEY)

    def test_a_backup_that_an_earlier_release_took_during_a_load(self) -> None:
        """Version 0.2.0 wrote this file when it had loaded 2 of 40 keys, and called it complete."""
        self.check_restore(Path(__file__).with_name("during_load.backup"))

    def test_an_import_that_is_killed_while_it_copies(self) -> None:
        self.fill()
        node = self.servers.add(Node).start()
        importer = self.importer(node)
        eventually(lambda: node.json("cluster", "status").get("keys", 0) > 100)
        importer.kill()
        node.restart(signal.SIGKILL)
        eventually(lambda: "has not copied all keys" in findings(node).get("registry", ""))
        self.refused(14, "--replace", node.gateway().items)
        self.fails(4, "the registry is incomplete", node, "reg", "list")
        self.fails(4, "the registry is incomplete", node, "reg", "range", "jobs/")
        self.assertIn("jobs/", node.run("reg", "list", "--local", "--keys-only"))
        self.fails(1, "has not copied all keys", node, "backup", "create", *BACKUP_KEY, self.folder)
        self.check_restore(self.folder, *BACKUP_KEY)
        node.run("reg", "import", "--from", self.url, "--once", "--replace")
        self.assertNotIn("registry", findings(node))
        self.assertEqual(node.json("backup", "create", *BACKUP_KEY, self.folder)["registry_keys"], KEYS)

    def test_an_import_that_follows_serves_clients_but_no_copy(self) -> None:
        self.etcd.gateway().put("a", "1")
        node = self.servers.add(Node).start()
        importer = self.importer(node)
        self.assertIn(b"copied", importer.stdout.readline())
        self.assertEqual(node.gateway().items(), self.etcd.gateway().items())
        self.assertIn("has not finished", findings(node)["registry"])
        with self.assertRaisesRegex(EtcdError, "has not finished"):
            list(node.gateway().stream("maintenance/snapshot", {}))
        self.fails(1, "has not finished", node, "backup", "create", *BACKUP_KEY, self.folder)
        second = self.servers.add(Node).start()
        self.fails(4, "in the source", second, "reg", "import", "--from", node.url.replace("http", "etcd"), "--once")
        importer.send_signal(signal.SIGINT)
        self.assertEqual(importer.wait(), 0)
        etcdctl(node, "snapshot", "save", self.servers.root / "whole.db")

    def test_a_paused_import_does_not_overwrite_its_successor(self) -> None:
        node = self.servers.add(Node).start()
        paused = self.importer(node)
        self.assertIn(b"copied", paused.stdout.readline())
        paused.send_signal(signal.SIGSTOP)
        self.etcd.gateway().put("a", "from etcd")
        node.run("reg", "import", "--from", self.url, "--once", "--replace")
        node.gateway().put("a", "from a client")
        paused.send_signal(signal.SIGCONT)
        self.assertEqual(paused.wait(), 4)
        self.assertIn(b"another import has begun", paused.stderr.read())
        self.assertEqual(node.run("reg", "get", "a").strip(), "from a client")
