"""Backups and prunes whose requests to a bucket arrive late, and the settings for S3: pauses.py QUORATE"""

import os
import ssl
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from memory_s3 import MemoryS3
from quorate_harness import TIMEOUT_S, Node, run

BINARY = sys.argv[1]
PREVIOUS = os.environ.get("QUORATE_PREVIOUS", "")
BUCKET = "s3://bucket"
KEYS = {"AWS_ACCESS_KEY_ID": "from-variable", "AWS_SECRET_ACCESS_KEY": "secret"}


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "QUORATE_NO_AUTO_NAME": "true"}
        self.env["QUORATE_NO_APP_USERS"] = "true"
        self.env["QUORATE_BACKUP_PASSPHRASE"] = "correct horse"

    def serve(self, tls: ssl.SSLContext | None = None) -> MemoryS3:
        s3 = self.enterContext(MemoryS3(tls))
        self.addCleanup(s3.shutdown)
        return s3

    def node(self, name: str, binary: str = BINARY) -> Node:
        node = self.enterContext(Node(binary, self.directory / name))
        node.env = self.env
        node.start().run("put", "owner", name)
        return node


class Pauses(Case):
    def setUp(self) -> None:
        super().setUp()
        self.s3 = self.serve()
        self.env.update(KEYS, AWS_ENDPOINT_URL=self.s3.url)
        self.till = self.node("till")

    def begin(self, *arguments: str) -> subprocess.Popen[str]:
        command = self.till.command("backup", *arguments)
        process = subprocess.Popen(command, env=self.env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def intact(self, node: Node | None = None) -> list[str]:
        return [it["id"] for it in (node or self.till).documents("backup", "verify", BUCKET)]

    def condemnations(self) -> list[str]:
        return self.s3.names("locks/condemned-")

    def test_a_backup_whose_manifest_arrives_after_a_prune_fails_and_deletes_nothing(self) -> None:
        self.till.run("backup", "create", BUCKET)
        self.till.run("put", "receipt", "17")
        manifest = self.s3.hold("PUT", "backups")
        late = self.begin("create", BUCKET, "--keep", "1")
        manifest.wait()
        self.s3.expire_locks()
        self.node("office").run("backup", "create", BUCKET, "--keep", "1")
        good = self.intact()
        manifest.release()
        self.assertIn("run it again", late.communicate(timeout=TIMEOUT_S)[1])
        self.assertNotEqual(late.returncode, 0)
        self.assertEqual((self.intact(), len(good)), (good, 2))

    def back_up_beside_a_killed_prune(self) -> None:
        self.till.run("backup", "create", BUCKET)
        deletions = self.s3.hold("DELETE", "chunks")
        prune = self.begin("delete", BUCKET, "--id", "1")
        deletions.wait()
        prune.kill()
        # The server's clock stands still, so a backup that waited for the prune's lock would never end.
        self.till.run("backup", "create", BUCKET)
        deletions.release()

    def test_the_late_deletions_of_a_killed_prune_neither_delay_nor_damage_a_backup(self) -> None:
        self.back_up_beside_a_killed_prune()
        self.assertEqual(len(self.intact()), 1)
        self.s3.expire_locks()
        self.till.run("backup", "create", BUCKET, "--keep", "1")
        self.assertEqual(len(self.intact()), 1)

    def test_a_deletion_that_a_gateway_gave_up_on_may_arrive_at_any_time(self) -> None:
        self.till.run("backup", "create", BUCKET)
        queued: list[str] = []

        def time_out_once(method: str, key: str) -> int | None:
            if method != "DELETE" or not key.startswith("chunks/") or key in queued:
                return None
            queued.append(key)
            return 504

        self.s3.refusal = time_out_once
        self.till.run("backup", "delete", BUCKET, "--id", "1")
        self.assertTrue(queued and self.condemnations())
        self.till.run("backup", "create", BUCKET)
        for key in queued:
            self.s3.objects.pop(key, None)
        self.assertEqual(len(self.intact()), 1)

    def test_a_refused_deletion_leaves_no_condemnation(self) -> None:
        self.till.run("backup", "create", BUCKET)
        self.s3.refusal = lambda method, key: 403 if method == "DELETE" and key.startswith("chunks/") else None
        self.assertFalse(self.till.succeeds("backup", "delete", BUCKET, "--id", "1"))
        self.assertEqual(self.s3.names("locks/"), [])

    @unittest.skipUnless(PREVIOUS, "QUORATE_PREVIOUS is not set")
    def test_the_last_release_shares_a_repository(self) -> None:
        self.back_up_beside_a_killed_prune()
        self.s3.expire_locks()
        old = self.node("old", PREVIOUS)
        old.run("backup", "create", BUCKET, "--keep", "1")
        chunks = self.s3.names("chunks/")
        # This version's command, with the same data.
        again = run(BINARY, "--data", old.data, "backup", "create", BUCKET, env=self.env)
        self.assertLessEqual(len(self.s3.names("chunks/")), len(chunks) + 1, f"only the audit log is new: {again}")
        self.assertEqual((self.intact(old), len(self.intact())), (self.intact(), 3))
        self.assertTrue(self.condemnations())


class Settings(Case):
    def certificate(self, name: str) -> tuple[Path, Path]:
        certificate = self.directory / f"{name}.pem"
        key = self.directory / f"{name}.key"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
        run(*request.split(), *extensions.split(), "-subj", f"/CN={name}", "-keyout", key, "-out", certificate)
        return certificate, key

    def test_a_profile_and_a_bundle_are_applied_or_refused(self) -> None:
        certificate, key = self.certificate("storage")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        s3 = self.serve(tls)
        aws = self.directory / ".aws"
        aws.mkdir()
        settings = f"endpoint_url = {s3.url}\nregion = attic-1\nca_bundle = {certificate}\n"
        (aws / "config").write_text(f"[profile attic]\n{settings}[profile role]\n{settings}role_arn = arn\n")
        (aws / "credentials").write_text("[attic]\naws_access_key_id = from-file\naws_secret_access_key = secret\n")
        node = self.node("till")

        def back_up(**variables: str) -> str:
            done = node.attempt("backup", "create", BUCKET, env={**self.env, **variables})
            return done.stderr.decode() if done.returncode else s3.authorization

        self.assertRegex(back_up(AWS_PROFILE="attic"), "Credential=from-file/[0-9]+/attic-1/")
        overridden = back_up(AWS_PROFILE="attic", AWS_REGION="cellar-2", **KEYS)
        self.assertRegex(overridden, "Credential=from-variable/[0-9]+/cellar-2/")
        direct = {**KEYS, "AWS_ENDPOINT_URL": s3.url}
        self.assertIn("Credential=from-variable/", back_up(AWS_CA_BUNDLE=str(certificate), **direct))
        self.assertIn("no certificate", back_up(AWS_CA_BUNDLE=str(key), **direct))
        self.assertIn("has that profile", back_up(AWS_PROFILE="loft", **direct))
        self.assertIn("`role_arn`, which is not supported", back_up(AWS_PROFILE="role"))
        self.assertIn("certificate", back_up(AWS_PROFILE="attic", AWS_CA_BUNDLE=str(self.certificate("other")[0])))


if __name__ == "__main__":
    if not PREVIOUS:
        print("NOT RUN: a repository that is shared with the last release, whose binary must be in QUORATE_PREVIOUS")
    unittest.main(argv=[sys.argv[0], *sys.argv[2:]])
