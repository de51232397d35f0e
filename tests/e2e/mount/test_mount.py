"""Two nodes on loopback, each with a mount. What is written through one must be read through the other."""

import errno
import mmap
import os
import random
import shutil
import signal
import stat
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

import quorate_harness
from quorate_harness import TIMEOUT_S, free_address, retry

BINARY = os.environ["QUORATE"]


def eventually(check):
    return retry(check, tolerate=(OSError,))


def sh(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=5 * TIMEOUT_S, **options).stdout


def describe(root, *, times=False):
    """Returns everything about a tree that a mount preserves."""
    found = {}
    for directory, directories, files in os.walk(root):
        for path in (Path(directory, name) for name in directories + files):
            status = path.lstat()
            if path.is_symlink():
                found[path.relative_to(root)] = os.readlink(path)
            elif path.is_dir():
                found[path.relative_to(root)] = status.st_mode
            else:
                modified = status.st_mtime_ns // 10**9 if times else None
                found[path.relative_to(root)] = (status.st_mode, modified, path.read_bytes())
    return found


def make_tree(root):
    rng = random.Random(1)
    (root / "src/deep/er").mkdir(parents=True)
    (root / "empty").mkdir()
    for size in (0, 1, 4096, 131072, 131073, 262144, 3_000_001):
        (root / f"src/{size}.bin").write_bytes(rng.randbytes(size))
    for name in ("with space", "naïve 日本語", "line\nbreak", os.fsdecode(b"latin\xe9"), "%%x", "%%.", "x" * 255):
        (root / "src/deep" / name).write_text(f"needle in {name!a}\n")
    (root / "run.sh").write_text("#!/bin/sh\necho needle\n")
    (root / "run.sh").chmod(0o755)
    os.utime(root / "run.sh", (0, 1_000_000_000))
    (root / "link").symlink_to("src/1.bin")
    (root / "dangling").symlink_to("nowhere")


class Node(quorate_harness.Node):
    """A running node with a mount at `files`."""

    def __init__(self, directory):
        super().__init__(BINARY, directory / "data", listen=free_address())
        self.files = directory / "files"
        self.files.mkdir(parents=True)
        self.start()
        self.mounting = self.mount(self.files)

    def mount(self, at, *flags):
        mounting = quorate_harness.Process(self.log).spawn(*self.command("mount", at, *flags))

        def is_mounted():
            assert at.is_mount(), self.log_tail()

        eventually(is_mounted)
        return mounting

    def close(self):
        self.mounting.stop()
        self.stop()
        assert self.mounting.process.returncode == 0 and not self.files.is_mount(), self.log_tail()


class MountTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.one, cls.two = Node(cls.root / "one"), Node(cls.root / "two")
        cls.addClassCleanup(cls.one.close)
        cls.addClassCleanup(cls.two.close)
        cls.two.join(cls.one)
        cls.tree = cls.root / "tree"
        make_tree(cls.tree)

    def setUp(self):
        self.key = self.id().rsplit(".", 1)[1]
        self.here, self.there = self.one.files / self.key, self.two.files / self.key
        self.here.mkdir()

    def arrives(self, read, expected):
        eventually(lambda: self.assertEqual(read(), expected))

    def fails(self, number, call, *arguments):
        with self.assertRaises(OSError) as raised:
            call(*arguments)
        self.assertEqual(errno.errorcode[raised.exception.errno], errno.errorcode[number])

    def test_cp_grep_and_rm(self):
        sh("cp", "-r", f"{self.tree}/.", self.here)
        self.arrives(lambda: describe(self.there), describe(self.tree))
        found = [sorted(sh("grep", "-r", "needle", cwd=at).splitlines()) for at in (self.tree, self.there)]
        self.assertEqual(found[1], found[0])
        self.assertEqual(sh(self.there / "run.sh"), b"needle\n")
        self.assertEqual(
            self.two.output("get", f"{self.key}/src/3000001.bin"), (self.tree / "src/3000001.bin").read_bytes()
        )
        sh("rm", "-r", self.there)
        self.arrives(lambda: self.one.output("--json", "list", self.key), b"")

    def test_rsync_has_nothing_left_to_do_on_the_other_node(self):
        sh("rsync", "-a", f"{self.tree}/", self.here)
        self.arrives(lambda: describe(self.there, times=True), describe(self.tree, times=True))
        self.arrives(lambda: sh("rsync", "-ain", "--delete", f"{self.tree}/", self.there), b"")

    def test_tar(self):
        sh("tar", "-C", self.here, "-x", input=sh("tar", "-C", self.tree, "-c", "."))
        self.arrives(lambda: describe(self.there, times=True), describe(self.tree, times=True))
        (self.root / "untarred").mkdir()
        sh("tar", "-C", self.root / "untarred", "-x", input=sh("tar", "-C", self.there, "-c", "."))
        self.assertEqual(describe(self.root / "untarred"), describe(self.tree))

    def test_editors(self):
        (self.here / "notes").write_text("one\n")
        sh(
            "vi",
            "-e",
            "-s",
            "-c",
            "set backup",
            "-c",
            "s/one/two/",
            "-c",
            "w",
            "-c",
            "s/two/3/|wq",
            self.here / "notes",
        )
        sh("sed", "-i", "s/3/four/", self.here / "notes")
        self.arrives((self.there / "notes").read_text, "four\n")

    def test_git(self):
        git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "init.defaultBranch=main"]
        sh("cp", "-r", self.tree / "run.sh", self.tree / "src/deep", self.here)
        for arguments in (["init"], ["add", "."], ["commit", "-m", "first"]):
            sh(*git, *arguments, cwd=self.here)
        self.arrives(lambda: describe(self.there), describe(self.here))
        sh(*git, "fsck", cwd=self.there)
        self.assertEqual(sh(*git, "status", "--short", cwd=self.there), b"")

    def test_random_operations_match_a_local_directory(self):
        rng, local = random.Random(2), self.root / "local"
        local.mkdir()

        def write(path, flags, offset, data):
            file = os.open(path, os.O_RDWR | flags, 0o644)
            try:
                os.pwrite(file, data, offset)
                return os.pread(file, 500_000, 0)
            finally:
                os.close(file)

        for step in range(600):
            path, other = ("/".join(rng.choices(["a", "a.b", "c"], k=rng.randint(1, 3))) for _ in range(2))
            flags = rng.choice([0, os.O_CREAT, os.O_CREAT, os.O_CREAT | os.O_TRUNC, os.O_CREAT | os.O_EXCL])
            size, data = rng.choice([0, 5, 140_000]), rng.randbytes(rng.choice([1, 100, 5000]))
            name, call, *arguments = rng.choice(
                [
                    ("write", write, flags, size, data),
                    ("write", write, flags, size, data),
                    ("mkdir", os.mkdir),
                    ("rmdir", os.rmdir),
                    ("unlink", os.unlink),
                    ("truncate", os.truncate, size),
                    ("chmod", os.chmod, rng.choice([0o700, 0o755])),
                    ("list", lambda path: sorted(os.listdir(path))),
                    ("rename", os.rename),
                ]
            )
            results = []
            for root in (local, self.here):
                try:
                    results.append(call(root / path, *([root / other] if name == "rename" else arguments)))
                except OSError as error:
                    results.append(errno.errorcode[error.errno])
            self.assertTrue(results[0] == results[1], (step, name, path, other, [str(it)[:80] for it in results]))
        self.arrives(lambda: describe(self.there), describe(local))

    def test_a_reader_sees_whole_versions_while_a_file_is_replaced(self):
        (self.here / "file").write_bytes(bytes(100_000))
        self.arrives((self.there / "file").read_bytes, bytes(100_000))

        def replace():
            for version in range(1, 31):
                (self.here / "new").write_bytes(bytes([version]) * (100_000 + version * 2_000))
                (self.here / "new").rename(self.here / "file")

        with (self.there / "file").open("rb") as early:
            writer = threading.Thread(target=replace)
            writer.start()
            version = 0
            while version < 30:
                data = (self.there / "file").read_bytes()
                version = data[0]
                self.assertTrue(data == bytes([version]) * (100_000 + version * 2_000), version)
            writer.join()
            self.assertEqual(early.read(), bytes(100_000))

    def test_a_file_is_published_by_fsync_or_close(self):
        self.one.run("put", f"{self.key}/file", "old")
        self.arrives((self.there / "file").read_text, "old")
        with (self.here / "file").open("r+b", buffering=0) as file:
            file.write(b"new")
            self.assertEqual((self.here / "file").read_text(), "new")
            (self.here / "later").mkdir()
            self.arrives((self.there / "later").exists, True)
            self.assertEqual((self.there / "file").read_text(), "old")
            os.fsync(file.fileno())
            self.assertEqual(self.one.output("get", f"{self.key}/file").strip(), b"new")
            with mmap.mmap(file.fileno(), 3) as memory:
                memory[:] = b"map"
        self.arrives((self.there / "file").read_text, "map")
        with (self.here / "deleted").open("w+") as file:
            self.assertIn("deleted", os.listdir(self.here))
            (self.here / "deleted").unlink()
            file.write("only here")
            file.seek(0)
            self.assertEqual(file.read(), "only here")
        self.assertEqual(sorted(os.listdir(self.here)), ["file", "later"])

    def test_keys_that_are_no_paths(self):
        values = {"a": "shadowed", "a/b": "1", "../up": "2", "x//y": "3", "dir/": "4", "%%": "5"}
        for key, value in values.items():
            self.one.run("put", f"{self.key}/{key}", value)
        self.one.run("counter", "add", f"{self.key}/count", "7")
        self.one.run("set", "add", f"{self.key}/set", "member")
        shown = {str(path): it[2] for path, it in describe(self.here).items() if isinstance(it, tuple)}
        expected = {"a/b": b"1", "%%../up": b"2", "x/%%/y": b"3", "dir/%%": b"4", "%%%25%25": b"5"}
        expected |= {f"a.conflict-{self.one.id[:10]}": b"shadowed", "count": b"7\n", "set": b"member\n"}
        self.assertEqual(shown, expected)
        self.fails(errno.EACCES, (self.here / "count").write_text, "8")
        self.fails(errno.EINVAL, (self.one.files / ".quorate").mkdir)
        deep = self.here.joinpath(*["d" * 250] * 3)
        deep.mkdir(parents=True)
        self.fails(errno.ENAMETOOLONG, (deep / ("f" * 250)).touch)
        shutil.rmtree(self.here)
        self.assertEqual(self.one.output("--json", "list", self.key), b"")

    def test_a_file_that_looks_like_a_reference_keeps_its_bytes(self):
        shutil.copy(self.tree / "src/3000001.bin", self.here / "blob")
        reference = self.one.json("get", f"{self.key}/blob")["value"]
        (self.here / "text").write_text(reference)
        self.arrives((self.there / "text").read_text, reference)

    def test_a_file_that_was_found_can_be_opened_after_it_is_replaced(self):
        (self.here / "file").write_text("old")
        found = os.open(self.here / "file", os.O_PATH)
        self.addCleanup(os.close, found)
        (self.here / "new").write_text("new")
        (self.here / "new").rename(self.here / "file")
        self.assertEqual(Path(f"/proc/self/fd/{found}").read_text(), "old")

    def test_fallocate(self):
        with (self.here / "file").open("wb", buffering=0) as file:
            file.write(b"data")
            os.posix_fallocate(file.fileno(), 0, 2)
            os.posix_fallocate(file.fileno(), 2, 4)
        self.arrives((self.there / "file").read_bytes, b"data\0\0")

    def test_large_renames(self):
        self.one.run("batch", *(f"put {self.key}/big/{number} x" for number in range(300)))
        self.fails(errno.EXDEV, os.rename, self.here / "big", self.here / "moved")
        sh("mv", self.here / "big", self.here / "moved")
        self.one.run("put", f"{self.key}/full", "-", input=b"x" * 261_900)
        (self.here / "full").rename(self.here / ("f" * 255))
        self.arrives(lambda: sorted(os.listdir(self.there)), ["f" * 255, "moved"])
        self.assertEqual(len(os.listdir(self.there / "moved")), 300)
        self.assertEqual((self.there / ("f" * 255)).read_bytes(), b"x" * 261_900)

    def test_a_directory_with_an_open_file_is_not_copied(self):
        (self.here / "big").mkdir()
        for name in "abc":
            (self.here / "big" / name).write_bytes(os.urandom(100_000))
        with (self.here / "big/log").open("w"):
            self.fails(errno.EBUSY, os.rename, self.here / "big", self.here / "moved")
        eventually(lambda: sh("mv", self.here / "big", self.here / "moved"))

    def test_cp_reads_a_file_that_has_just_changed(self):
        for value in ("one", "second", "the third"):
            self.one.run("put", f"{self.key}/file", value)
            sh("cp", self.here / "file", self.here / "copy")
            self.assertEqual((self.here / "copy").read_text(), value)

    def test_changes_that_arrive_during_an_edit_are_kept(self):
        (self.here / "file").write_text("first")
        self.arrives((self.there / "file").read_text, "first")
        with (self.here / "file").open("r+") as edited:
            edited.write("local")
            edited.flush()
            # A process that starts now would close its copy of the descriptor, and so save the file.
            (self.there / "file").write_text("remote")
            (self.there / "file").chmod(0o600)
            (self.there / "done").touch()
            self.arrives((self.here / "done").exists, True)
        sibling = self.here / f"file.conflict-{self.two.id[:10]}"
        self.assertEqual(((self.here / "file").read_text(), sibling.read_text()), ("local", "remote"))
        self.assertEqual((self.here / "file").stat().st_mode & 0o777, 0o600)

    def test_a_second_conflict_does_not_replace_the_first(self):
        (self.here / "file").write_text("first")
        self.arrives((self.there / "file").read_text, "first")
        for version in "12":
            with (self.here / "file").open("r+") as edited:
                edited.write(f"local {version}")
                edited.flush()
                (self.there / "file").write_text(f"remote {version}")
                (self.there / version).touch()
                self.arrives((self.here / version).exists, True)
            self.arrives((self.there / "file").read_text, f"local {version}")
        kept = sorted(it.read_text() for it in self.here.glob("file.conflict-*"))
        self.assertEqual(kept, ["remote 1", "remote 2"])

    @unittest.skipUnless(os.geteuid() == 0, "mounting a tmpfs needs root")
    def test_a_full_disk_is_reported(self):
        disk = self.root / "small"
        disk.mkdir()
        sh("mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk)
        self.addCleanup(sh, "umount", disk)
        node = Node(disk)
        self.addCleanup(node.close)
        (node.files / "file").write_text("kept")
        self.fails(errno.ENOSPC, (node.files / "file").write_bytes, bytes(300_000))
        self.arrives((node.files / "file").read_text, "kept")

    def test_only_one_request_waits_for_a_frozen_node(self):
        self.one.process.send_signal(signal.SIGSTOP)
        try:
            self.fails(errno.EIO, os.stat, self.here / "first")
            started = time.monotonic()
            for name in "abc":
                self.fails(errno.EIO, os.stat, self.here / name)
            self.assertLess(time.monotonic() - started, 5)
        finally:
            self.one.process.send_signal(signal.SIGCONT)
        self.arrives(lambda: os.listdir(self.here), [])

    def test_conflicts_are_siblings(self):
        self.two.stop()
        for name in ("kept", "replaced"):
            (self.here / name).write_text("first")
        self.one.stop()
        self.two.start()
        for name in ("kept", "replaced"):
            eventually(lambda name=name: self.two.run("put", f"{self.key}/{name}", "second"))
        self.one.start()
        suffix = f".conflict-{self.one.id[:10]}"
        for at in (self.here, self.there):
            self.arrives(
                lambda at=at: sorted(os.listdir(at)), ["kept", f"kept{suffix}", "replaced", f"replaced{suffix}"]
            )
            self.assertEqual([(at / name).read_text() for name in ("kept", f"kept{suffix}")], ["second", "first"])
        (self.here / f"kept{suffix}").unlink()
        sh("mv", "-f", self.here / f"replaced{suffix}", self.here / "replaced")
        self.arrives(
            lambda: {it.name: it.read_text() for it in self.there.iterdir()}, {"kept": "second", "replaced": "first"}
        )
        (self.here / "replaced").write_text("third")
        self.arrives((self.there / "replaced").read_text, "third")

    def test_a_save_keeps_the_conflicting_versions(self) -> None:
        names = ("in-place", "by-rename")
        self.two.stop()
        for name in names:
            (self.here / name).write_text("first")
        self.one.stop()
        self.two.start()
        for name in names:
            eventually(lambda name=name: self.two.run("put", f"{self.key}/{name}", "second"))
        self.one.start()
        kept = {f"{name}.conflict-{self.one.id[:10]}": "first" for name in names}
        self.arrives(lambda: sorted(os.listdir(self.here)), sorted([*names, *kept]))

        (self.here / "in-place").write_text("third")
        (self.here / "draft").write_text("third")
        (self.here / "draft").rename(self.here / "by-rename")
        expected = kept | dict.fromkeys(names, "third")
        self.arrives(lambda: {it.name: it.read_text() for it in self.there.iterdir()}, expected)

    def test_a_node_that_stops_loses_nothing(self):
        (self.here / "closed").write_text("durable")
        spanning, failing = ((self.here / name).open("wb", buffering=0) for name in ("spanning", "failing"))
        spanning.write(b"saved later")
        failing.write(b"kept aside")
        self.one.kill()
        self.fails(errno.EIO, failing.close)
        self.fails(errno.EIO, os.listdir, self.here)
        self.arrives(lambda: [it.read_text() for it in (self.one.data / "unsaved").iterdir()], ["kept aside"])
        self.assertIn("was not saved", self.one.log.read_text())
        self.one.start()
        eventually(lambda: os.fsync(spanning.fileno()))
        spanning.close()
        self.arrives(
            lambda: {it.name: it.read_text() for it in self.there.iterdir()},
            {"closed": "durable", "spanning": "saved later"},
        )

    def test_a_secondary_store_read_only(self):
        self.one.run("store", "create", "orders")
        eventually(lambda: self.one.run("--store", "orders", "put", "2026/17", "paid"))
        at = self.root / "orders"
        at.mkdir()
        mounting = self.one.mount(at, "--store", "orders", "--read-only")
        self.addCleanup(mounting.stop)
        self.assertEqual((at / "2026/17").read_text(), "paid")
        self.assertTrue(stat.S_ISDIR((at / "2026").stat().st_mode))
        self.assertEqual(self.one.json("--store", "orders", "status")["mounts"], [str(at)])
        self.fails(errno.EROFS, (at / "new").touch)
        sh("umount" if os.geteuid() == 0 else "fusermount3", *([] if os.geteuid() == 0 else ["-u"]), at)
        self.assertEqual(mounting.process.wait(TIMEOUT_S), 0)

    def test_doctor_finds_a_mount_whose_process_has_died(self):
        at = self.root / "dead mount"
        at.mkdir()
        self.one.mount(at).kill()
        doctor = self.one.attempt("doctor")
        sh("umount" if os.geteuid() == 0 else "fusermount3", *([] if os.geteuid() == 0 else ["-u"]), at)
        self.assertIn(f"the process of {at} has died", doctor.stdout.decode())

    def test_unsuitable_mount_points(self):
        (self.one.data / "inside").mkdir()
        cases = {
            "does not exist": self.root / "none",
            "not empty": self.tree,
            "data directory": self.one.data / "inside",
        }
        for message, at in cases.items():
            done = self.one.attempt("mount", at)
            self.assertIn(message, done.stderr.decode())
            self.assertNotEqual(done.returncode, 0)


if __name__ == "__main__":
    unittest.main()
