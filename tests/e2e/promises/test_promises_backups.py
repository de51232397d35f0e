"""What a backup and a restore leave out, and what a killed restore leaves behind."""

import json
import os
import signal
from contextlib import suppress
from pathlib import Path

from promise_case import Case
from quorate_harness import BACKUP_KEY, Node, form_mesh, until

MARK = ".quorate/incomplete"
TEMPORARY = "backup-tmp-"


def leftovers(node: Node) -> list[Path]:
    return list(node.data.glob(f"{TEMPORARY}*"))


def open_temporaries(pid: int) -> list[Path]:
    """Returns the descriptors with which a process has a restore's files open."""
    found = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if TEMPORARY in os.readlink(descriptor) and descriptor.stat().st_size > 0:
                found.append(descriptor)
    return found


class Backups(Case):
    def test_a_backup_and_its_restore_name_what_they_leave_out(self) -> None:
        (node,) = self.cluster("a")
        file = self.directory / "all.backup"
        self.assertEqual(node.json("backup", "create", *BACKUP_KEY, file)["notes"], [])
        lease = node.json("reg", "lease", "grant", "--ttl", "10m")["lease"]
        for key in ("sessions/1", "sessions/2"):
            node.run("reg", "put", key, "open", "--lease", lease)
        self.background(
            "holder", *node.command("lock", "nightly", "--", "sh", "-c", f"echo held >> {self.events}; exec sleep 600")
        )
        self.await_event("held")
        printed = node.run("backup", "create", *BACKUP_KEY, file)
        created = node.json("backup", "create", *BACKUP_KEY, file)
        self.assertIn("keys on a lease are left out (2, such as `sessions/1`)", created["notes"][0])
        self.assertIn("locks are left out (1, such as `nightly`)", created["notes"][1])
        self.assertIn("private keys", created["left_out"][0])
        restored = self.node("b").json("backup", "restore", *BACKUP_KEY, file)
        self.assertLessEqual(set(created["left_out"]), set(restored["left_out"]))
        for output in (printed, json.dumps(restored), self.node("c").run("backup", "restore", *BACKUP_KEY, file)):
            for line in created["notes"] + created["left_out"]:
                self.assertIn(line, output)

    def test_a_killed_restore_leaves_no_plaintext(self) -> None:
        old = self.node("old")
        old.run("put", "scan", "-", input=os.urandom(60 << 20))
        file = self.directory / "all.backup"
        old.run("backup", "create", *BACKUP_KEY, file)
        node = self.node("new")
        restore = self.background("restore", *node.command("backup", "restore", *BACKUP_KEY, file))
        until("it has staged a part", lambda: open_temporaries(restore.process.pid), interval_s=0.001)
        restore.process.send_signal(signal.SIGSTOP)
        self.assertEqual(leftovers(node), [])
        restore.kill()
        until("the node has freed the space", lambda: not open_temporaries(node.process.pid))
        node.run("backup", "restore", *BACKUP_KEY, file)

    def test_every_member_knows_that_a_store_is_half_restored(self) -> None:
        first, second = nodes = [self.node("first"), self.node("second")]
        first.run("import", "-", input="\n".join(json.dumps({"key": f"k{it}"}) for it in range(100_000)))
        folder = self.directory / "backups"
        first.run("backup", "create", *BACKUP_KEY, folder)
        form_mesh(nodes)
        copy = ["--store", "copy"]
        command = ["backup", "restore", *BACKUP_KEY, folder, "--id", 1, "--store", "main", "--into", "copy", "--yes"]
        restore = self.background("restore", *first.command(*command))
        until("it has begun", lambda: first.succeeds(*copy, "get", MARK), interval_s=0.001)
        restore.kill()
        first.restart(signal.SIGKILL)
        until("the other member has the mark", lambda: second.succeeds(*copy, "get", MARK))
        for arguments in ([*copy, "export"], ["doctor"], ["backup", "create", *BACKUP_KEY, str(folder)]):
            done = second.attempt(*arguments)
            self.assertNotEqual(done.returncode, 0)
            self.assertIn(b"a restore of this store is unfinished", done.stdout + done.stderr)
        first.retry(*command)
        until("the mark is gone", lambda: second.succeeds(*copy, "export"))
        self.assertEqual(second.run(*copy, "export").count("\n"), 100_000)
