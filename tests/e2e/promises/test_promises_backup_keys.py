"""A backup is encrypted with a key that someone has, and is enough to run an application again."""

import os
import subprocess
import unittest
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from promise_case import Case, shell
from quorate_harness import BACKUP_KEY, CommandError, Node, free_address, until
from quorate_harness.terminal import Terminal

PREVIOUS = os.environ.get("QUORATE_PREVIOUS", "")
DATABASE = 'database.main = { path = "main.db", copies = 1 }'


def has(folder: Path, text: bytes) -> bool:
    return any(text in path.read_bytes() for path in folder.rglob("*") if path.is_file())


def with_key(key: str) -> dict[str, str]:
    return {**os.environ, "QUORATE_BACKUP_PASSPHRASE": key}


def call(node: Node, path: str, passphrase: str = "", body: bytes | None = None) -> tuple[int, bytes]:
    headers = node.headers | ({"Quorate-Passphrase": passphrase} if passphrase else {})
    try:
        with urlopen(Request(f"http://{node.http}{path}", body, headers)) as response:
            return response.status, response.read()
    except HTTPError as error:
        with error:
            return error.code, error.read()


class Keys(Case):
    def assert_fails(self, done: subprocess.CompletedProcess[bytes], code: int, text: bytes) -> None:
        self.assertEqual(done.returncode, code, done)
        self.assertIn(text, done.stdout + done.stderr)

    def test_a_script_without_a_key_makes_no_backup(self) -> None:
        node = self.node("a")
        node.run("put", "patient", "a diagnosis")
        self.assert_fails(node.attempt("backup", "create", self.directory / "backups"), 4, b"--passphrase-file")
        self.assertFalse((self.directory / "backups").exists())

    def test_a_generated_key_must_be_entered_before_anything_is_written(self) -> None:
        node = self.node("a")
        node.run("put", "patient", "a diagnosis")
        folder = self.directory / "backups"
        create = node.command("backup", "create", folder)
        with Terminal(create) as terminal:
            terminal.expect(b"continue:")
            terminal.type(b"y\n")
            terminal.expect(b"no backup was made")
        self.assertFalse(folder.exists())

        with Terminal(create) as terminal:
            terminal.expect(b"qr1-")
            key = b"qr1-" + terminal.expect(b"\r\n").strip()
            terminal.expect(b"continue:")
            terminal.type(key + b"\n")
            terminal.expect(b"written, encrypted")
        self.assertFalse(has(folder, b"diagnosis"))

        new = self.node("b")
        self.assert_fails(new.attempt("backup", "restore", folder), 4, b"recovery key")
        new.run("backup", "verify", folder, env=with_key(key.decode().upper()))
        with Terminal(new.command("backup", "restore", folder)) as terminal:
            terminal.expect(b"recovery key or passphrase: ")
            terminal.type(key + b"\n")
            terminal.expect(b"restored")
        self.assertEqual(new.text("get", "patient"), "a diagnosis")

    def test_the_clusters_key_encrypts_every_other_backup(self) -> None:
        (node,) = self.cluster("a", "--apps")
        (self.directory / "shared").mkdir()
        printed = node.run("backup", "enable", self.directory / "shared")
        (key,) = (word for word in printed.split() if word.startswith("qr1-"))
        folder = self.directory / "manual"
        self.assertTrue(node.json("backup", "create", folder)["encrypted"])
        node.run("backup", "verify", folder)
        file = self.directory / "downloaded.backup"
        file.write_bytes(call(node, "/v1/backup")[1])

        stranger = self.node("b")
        for location in (folder, file):
            self.assert_fails(stranger.attempt("backup", "verify", location), 4, b"recovery key")
            stranger.run("backup", "verify", location, env=with_key(key))

    def test_a_download_is_encrypted_and_can_be_uploaded(self) -> None:
        node = self.node("a")
        node.run("put", "patient", "a diagnosis")
        self.assertIn(b"Quorate-Passphrase", call(node, "/v1/backup")[1])
        status, backup = call(node, "/v1/backup", "correct horse")
        self.assertEqual((status, b"diagnosis" in backup), (200, False))

        new = self.node("b")
        self.assertIn(b"Quorate-Passphrase", call(new, "/v1/backup/restore", "", backup)[1])
        self.assertIn(b"passphrase is wrong", call(new, "/v1/backup/restore", "wrong horse", backup)[1])
        self.assertEqual(call(new, "/v1/backup/restore", "correct horse", backup)[0], 200)
        self.assertEqual(new.text("get", "patient"), "a diagnosis")

    def test_an_unencrypted_backup_has_nothing_secret_and_is_then_incomplete(self) -> None:
        folder = self.directory / "backups"
        (node,) = self.cluster("a", "--apps", "--backup", folder)
        self.assertTrue(node.retry("backup", "create")["complete"])
        self.assertIn("not encrypted", node.run("backup", "create", folder))

        node.run("secret", "set", "PASSWORD", input="hunter2")
        node.run("store", "seal")
        node.run("put", "patient", "a diagnosis")
        for location in ([], [folder]):
            done = node.attempt("backup", "create", *location)
            self.assert_fails(done, 1, b"MISSING   the secrets, because this backup is not encrypted")
            self.assert_fails(done, 1, b"MISSING   store `main`: it is encrypted, and this backup is not")
        self.assertFalse(has(folder, b"diagnosis") or has(folder, b"hunter2"))
        self.assert_fails(node.attempt("doctor", "--strict"), 1, b"backup enable")

    @unittest.skipUnless(PREVIOUS, "QUORATE_PREVIOUS is not set")
    def test_the_last_releases_unencrypted_location_continues_and_is_restored(self) -> None:
        old = self.enterContext(Node(PREVIOUS, self.directory / "old", listen=free_address()).start())
        folder = self.directory / "backups"
        old.run("put", "colour", "green")
        old.run("backup", "create", folder)
        old.run("put", "colour", "red")
        new = self.node("new")
        # This version's command, with the old node.
        old.binary = new.binary
        old.run("backup", "create", folder)
        new.run("backup", "restore", folder)
        self.assertEqual(new.text("get", "colour"), "red")


class Programs(Case):
    def deploy(self, *settings: str) -> Node:
        """Runs an artifact that reports its secret."""
        (node,) = self.cluster("a", "--apps")
        (self.directory / "dist").mkdir()
        (self.directory / "dist/version").write_text("v7")
        script = f'echo "$(cat "$QUORATE_ARTIFACT/version")-$PASSWORD" >> {self.events}; exec sleep infinity'
        node.run("secret", "set", "PASSWORD", input="hunter2")
        self.apply(node, f"run = {shell(script)}", 'artifact = "dist"', 'secrets = ["PASSWORD"]', DATABASE, *settings)
        self.await_event("v7-hunter2")
        self.await_ready(node)
        return node

    def snapshot(self, *settings: str) -> str:
        folder = self.directory / "snapshots"
        folder.mkdir()
        node = self.deploy(f'snapshots.to = "{folder}"', *settings)
        until("a snapshot is scheduled", lambda: b"scheduled" in node.attempt("app", "snapshot", "list", "shop").stdout)
        printed = node.run("app", "snapshot", "create", "shop")
        node.stop()
        return printed

    def test_one_application_of_a_backup_runs_on_a_new_cluster(self) -> None:
        node = self.deploy()
        folder = self.directory / "backups"
        self.assertIn("1 application (shop)", node.run("backup", "create", folder, *BACKUP_KEY))
        # The second takes the artifact over from the first.
        node.run("backup", "create", folder, "--keep", 1, *BACKUP_KEY)
        node.stop()
        (new,) = self.cluster("b", "--apps")
        new.run("backup", "restore", folder, "--app", "shop", *BACKUP_KEY)
        self.await_event("v7-hunter2", 2)

    def test_an_encrypted_snapshot_runs_on_a_new_cluster(self) -> None:
        self.snapshot(f'snapshots.passphrase_file = "{BACKUP_KEY[1]}"')
        (new,) = self.cluster("b", "--apps")
        new.run("backup", "restore", self.directory / "snapshots/shop", "--app", "shop", *BACKUP_KEY)
        self.await_event("v7-hunter2", 2)

    def test_an_unencrypted_snapshot_has_the_program_but_no_secret(self) -> None:
        self.assertIn("lacks its secrets", self.snapshot())
        self.assertFalse(has(self.directory / "snapshots", b"hunter2"))
        (new,) = self.cluster("b", "--apps")
        restored = new.run("backup", "restore", self.directory / "snapshots/shop", "--app", "shop")
        self.assertIn("secret set PASSWORD", restored)
        new.run("secret", "set", "PASSWORD", input="again")
        self.await_event("v7-again")

    def test_no_new_snapshots_go_to_a_bucket_unencrypted(self) -> None:
        (node,) = self.cluster("a", "--apps")
        with self.assertRaisesRegex(CommandError, "would not be encrypted"):
            self.apply(node, self.program(), DATABASE, 'snapshots.to = "s3://bucket/apps"')

    def test_a_restore_keeps_a_secret_that_the_cluster_has(self) -> None:
        file = self.directory / "all.backup"
        node = self.deploy()
        node.run("backup", "create", file, *BACKUP_KEY)
        node.stop()
        (new,) = self.cluster("b", "--apps")
        new.run("secret", "set", "PASSWORD", input="another")
        self.assertIn("PASSWORD differs", new.run("backup", "restore", file, "--app", "shop", *BACKUP_KEY))
        self.await_event("v7-another")
