"""What the manual promises about volumes.

QUORATE=BINARY PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/volumes
"""

import json
import os
import re
import signal
import time
import unittest
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from quorate_harness import BACKUP_KEY, Failure, Node, free_address, run, until
from volume_case import BINARY, MB, Case
from volume_site import FILE_SERVER, HTTP, NAME, Site, isolate, machines


class Failover(Case):
    def test_an_acknowledged_write_survives_its_machine(self) -> None:
        primary = self.start()
        for number in range(3):
            # The ingress is on the primary, and then on each of the others.
            self.put((primary + number - 1) % 3 + 1, f"file{number}")
            self.site.kill(primary)
            self.assert_intact(self.site.await_takeover(primary))
            self.site.start(primary)
            self.await_clean(primary)
            primary = self.site.settled()

    def test_other_writes_are_replicated_soon_and_before_a_move(self) -> None:
        primary = self.start()
        (self.site.mount_point(primary) / "quiet").write_text("unsynced")
        time.sleep(2)
        self.site.kill(primary)
        successor = self.site.await_takeover(primary)
        self.assertEqual((self.site.mount_point(successor) / "quiet").read_text(), "unsynced")
        self.site.start(primary)
        self.site.settled()
        last = os.urandom(50 * MB)
        (self.site.mount_point(successor) / "last").write_bytes(last)
        self.site.run(primary, "app", "move", NAME, self.site.ids[primary])
        until("it has moved", lambda: self.site.settled() == primary)
        self.assertEqual((self.site.mount_point(primary) / "last").read_bytes(), last)
        self.await_clean(successor)
        self.assertFalse(self.site.mount_point(successor).exists())

    def test_a_file_that_was_appended_to_does_not_end_in_zeros(self) -> None:
        primary = self.start()
        home = self.site.mount_point(primary)
        for name, text, is_synced in [("log", "first", True), ("log", "second", False), ("other", "", True)]:
            with (home / name).open("a") as file:
                file.write(text)
                if is_synced:
                    file.flush()
                    os.fsync(file)
        self.site.kill(primary)
        found = (self.site.mount_point(self.site.await_takeover(primary)) / "log").read_text()
        self.assertIn(found, ["first", "firstsecond"])

    def test_a_reply_waits_for_as_many_replicas_as_copies_says(self) -> None:
        primary = self.start(volume="copies = 3")
        body = self.put(primary, "old")
        standby = self.site.other_than(primary)
        self.lan.pause(standby)
        with self.assertRaises(TimeoutError):
            self.site.ask(primary, "PUT", "/new", b"new", timeout_s=1.5)
        self.lan.resume(standby)
        self.assertEqual(self.site.ask(primary, "GET", "/old"), body)
        self.put(primary, "new")
        self.assertEqual(self.site.settled(), primary)

    def test_a_stopped_node_leaves_no_process_waiting(self) -> None:
        writer = 'cd "$QUORATE_VOLUME_DATA"; while dd if=/dev/urandom of=f bs=4k count=1 conv=fsync; do :; done'
        primary = self.start(program=["sh", "-c", writer])
        os.kill(self.site.node_process(primary), signal.SIGSTOP)
        self.site.await_takeover(primary)
        until("only the node is left", lambda: len(self.lan.processes(primary)) <= 2)
        self.assertEqual(self.site.stuck_processes(primary), [])
        os.kill(self.site.node_process(primary), signal.SIGCONT)
        self.await_clean(primary)
        self.site.settled()

    def test_a_killed_node_or_helper_loses_nothing(self) -> None:
        primary = self.start()
        self.put(primary, "first")
        for how in (signal.SIGKILL, signal.SIGSTOP):
            names = {it: Path(f"/proc/{it}/comm").read_text() for it in self.lan.processes(primary)}
            os.kill(next(it for it, name in names.items() if name == "quorate-volume\n"), how)
            self.put(primary, how.name)
        os.kill(self.site.node_process(primary), signal.SIGKILL)
        self.assert_intact(self.site.await_takeover(primary))
        until("its processes have ended", lambda: not self.lan.processes(primary))
        self.site.start(primary)
        self.await_clean(primary)

    def test_a_replica_that_returns_receives_only_what_has_changed(self) -> None:
        primary = self.start()
        self.put(primary, "large", 100 * MB)
        standby = self.site.other_than(primary)
        self.site.settled()
        self.site.kill(standby)
        self.put(primary, "changed", 40 * MB)
        before = self.lan.bytes_over_cable(standby)
        self.site.start(standby)
        self.site.settled()
        # The rest is metadata and the packets' headers.
        self.assertLess(self.lan.bytes_over_cable(standby) - before, 40 * MB + 5 * MB)


class Space(Case):
    def test_a_full_volume_refuses_writes_and_frees_what_is_deleted(self) -> None:
        primary = self.start(volume='size = "100MB", keep = "0s"')
        self.put(primary, "large", 85 * MB)
        until("doctor warns", lambda: b"raise their `size`" in self.site.attempt(primary, "doctor").stdout)
        with self.assertRaisesRegex(HTTPException, "No space left"):
            self.put(primary, "more", 30 * MB)
        self.site.deploy(volume='size = "1GB", keep = "0s"')
        until("it has grown", lambda: self.site.volume(primary).get("limit_bytes") == 1000 * MB)
        self.assert_intact(primary)
        self.put(primary, "more", 300 * MB)
        self.delete(primary, "large")
        self.delete(primary, "more")
        images = [self.site.replica(it) / "image" for it in self.lan.machines]
        # An idle volume may retain 64 MiB of deleted blocks, besides its journal of 16 MiB and its metadata.
        until("every image has shrunk", lambda: all(it.stat().st_blocks * 512 < 100 * MB for it in images))

    def test_a_damaged_block_is_repaired_before_the_program_reads_it(self) -> None:
        primary = self.start()
        body = self.put(primary, "precious", MB)
        self.site.stop_program()
        time.sleep(2)
        path = self.site.replica(primary) / "image"
        start = 4096 * int(run("debugfs", "-R", "bmap /data/precious 0", path))
        with path.open("r+b") as image:
            self.assertEqual(os.pread(image.fileno(), 4096, start), body[:4096])
            times = os.stat(image.fileno())
            os.pwrite(image.fileno(), b"damage", start)
            os.utime(image.fileno(), ns=(times.st_atime_ns, times.st_mtime_ns))
        self.site.run(1, "app", "start", NAME)
        if self.site.settled() != primary:
            self.site.run(1, "app", "move", NAME, self.site.ids[primary])
            until("it has moved", lambda: self.site.settled() == primary)
        self.assert_intact(primary)
        until("the repair is logged", lambda: "repaired a damaged file" in self.lan.log(primary, "node").read_text())

    def test_an_inconsistent_file_system_is_repaired(self) -> None:
        primary = self.start()
        self.put(primary, "kept")
        device = run("findmnt", "--noheadings", "--output", "SOURCE", "--nofsroot", self.site.mount_point(primary))
        Path("/sys/fs/ext4", Path(device.strip()).name, "trigger_fs_error").write_text("a test")
        logs = [self.lan.log(it, "node") for it in self.lan.machines]
        until("it is repaired", lambda: any("running e2fsck" in it.read_text() for it in logs))
        self.put(self.site.settled(), "later")
        self.assert_intact(primary)


class Data(Case):
    def test_a_past_state_is_exported_and_restored(self) -> None:
        primary = self.start()
        body = self.put(primary, "deleted")
        then = self.await_point()
        before = dict(self.expected)
        self.delete(primary, "deleted")
        self.put(primary, "later")
        export = ["app", "volume", "export", NAME, "--to"]
        standby = self.site.other_than(primary)
        self.site.run(standby, *export, self.home / "one", "--at", then, "--path", "deleted")
        self.assertEqual((self.home / "one").read_bytes(), body)
        self.site.run(primary, *export, self.home / "all")
        self.assertEqual(sorted(it.name for it in (self.home / "all").iterdir()), ["index.db", "later"])
        self.assertEqual((self.home / "all").stat().st_mode & 0o777, 0o700)
        self.assert_refused(primary, "already exists", *export, self.home / "all")
        self.assert_refused(primary, "did not have", *export, self.home / "no", "--path", "deleted")
        self.assert_refused(primary, "not in the volume", *export, self.home / "no", "--path", "../data")
        latest = self.await_point()
        self.site.run(primary, "app", "restore", NAME, "--at", then, "--yes")
        self.site.run(primary, *export, self.home / "undone", "--at", latest, "--path", "later")
        self.site.kill(primary)
        self.assertEqual(self.site.digests(self.site.await_takeover(primary)), before)

    def test_a_stopped_application_is_restored_and_its_image_is_plain_ext4(self) -> None:
        primary = self.start()
        self.put(primary, "kept")
        then = self.await_point()
        self.site.ask(primary, "PUT", "/undone", b"undone")
        self.site.stop_program()
        standby = self.site.other_than(primary)
        self.site.run(standby, "app", "restore", NAME, "--at", then, "--yes")
        self.site.run(1, "app", "start", NAME)
        self.assert_intact(self.site.settled())
        self.site.stop()
        for machine in self.lan.machines:
            image = self.site.replica(machine) / "image"
            run("e2fsck", "-fn", image)
            self.assertIn("kept", run("debugfs", "-R", "ls /data", image))

    def test_files_are_converted_and_a_directory_is_imported(self) -> None:
        server = ["sh", "-c", f'QUORATE_VOLUME_DATA="$QUORATE_FILES_1" exec {" ".join(FILE_SERVER)}']
        self.site.apply(server, ['files = ["data"]', HTTP])
        primary = self.site.settled()
        self.put(primary, "old")
        self.site.deploy()
        until("status explains", lambda: "app volume import" in self.site.status_text(1))
        command = ["app", "volume", "import", NAME]
        self.assert_refused(self.site.other_than(primary), "last had its `files`", *command)
        until("the import succeeds", lambda: self.site.attempt(primary, *command).returncode == 0)
        self.assert_intact(self.site.settled())

        source = self.home / "source"
        source.mkdir()
        (source / "a b\n").write_text("imported")
        os.setxattr(source / "a b\n", "user.kind", b"text")
        self.assert_refused(primary, "is running", *command, "--from", source)
        self.site.stop_program()
        self.assert_refused(primary, "--overwrite", *command, "--from", source)
        self.site.run(self.site.other_than(primary), *command, "--from", source, "--overwrite")
        self.site.run(1, "app", "start", NAME)
        self.assertEqual(os.getxattr(self.site.mount_point(self.site.settled()) / "a b\n", "user.kind"), b"text")

    def test_a_further_volume_hides_no_files_on_any_node(self) -> None:
        primary = self.start()
        holder = self.site.other_than(primary)
        directory = self.site.mount_point(holder).with_name("more")
        directory.mkdir(parents=True)
        (directory / "old").write_text("precious")
        self.site.deploy('volume.more.path = "more"')
        until("the deploy has failed", lambda: "would hide" in self.site.run(1, "app", "history", NAME))
        self.site.settled()
        self.assertEqual((directory / "old").read_text(), "precious")
        self.site.stop_program()
        self.site.deploy('volume.more.path = "more"')
        self.site.run(holder, "app", "volume", "import", NAME, "--volume", "more")
        self.site.run(1, "app", "start", NAME)
        self.assertEqual((self.site.mount_point(self.site.settled()).with_name("more") / "old").read_text(), "precious")

    def test_only_a_sound_image_with_the_volume_is_restored(self) -> None:
        primary = self.start()
        self.put(primary, "kept")
        image = self.home / "image"
        restore = ["app", "restore", NAME, "--yes", "--from", str(image)]
        run("mkfs.ext4", "-q", image, "64M")
        self.assert_refused(primary, "no directory for any", *restore)
        run("debugfs", "-w", "-R", "mkdir data", image)
        run("debugfs", "-w", "-R", "set_inode_field data links_count 9", image)
        self.assert_refused(primary, "`e2fsck` has failed", *restore)
        self.assert_intact(primary)
        run("debugfs", "-w", "-R", "set_inode_field data links_count 2", image)
        self.site.run(primary, *restore)
        self.assertEqual(self.site.digests(primary), {})

    def test_a_path_that_the_program_could_not_keep_using_is_refused(self) -> None:
        (self.home / "real").mkdir()
        (self.home / "link").symlink_to(self.home / "real")
        self.site.apply(["sleep", "infinity"], [f'volume.data.path = "{self.home}/link"'])
        until("the link is refused", lambda: "is a symbolic link" in self.site.status_text(1))
        self.site.run(1, "app", "remove", NAME)
        for machine in self.lan.machines:
            self.site.data(machine).chmod(0o700)
        self.site.deploy('user = "nobody"', program=["sleep", "infinity"])
        until("it names the remedy", lambda: "chmod o+x" in self.site.status_text(1))

    def test_a_snapshot_with_its_increments_restores_it(self) -> None:
        (self.home / "shipped").mkdir()
        primary = self.start(f'snapshots = {{ to = "{self.home}/shipped", ship = "500ms" }}')
        until("it has a snapshot", lambda: self.site.volume(primary).get("snapshot_ms"))
        self.put(primary, "first", 3 * MB)
        self.put(primary, "second")
        since_ms = time.time() * 1000
        until("it has shipped all", lambda: self.site.volume(primary).get("snapshot_ms", 0) > since_ms)
        self.assertRegex(self.site.run(1, "backup", "list", self.home / "shipped" / NAME), "increments? up to")
        for machine in self.lan.machines:
            self.site.kill(machine)
        with machines("new") as others:
            new = Site(others, BINARY)
            new.run(2, "backup", "restore", self.home / "shipped" / NAME, "--app", NAME, "--yes")
            self.assertEqual(new.digests(new.settled()), self.expected)

    def test_a_user_and_commands_beside_the_program_share_the_volumes(self) -> None:
        def append(word: str) -> str:
            return json.dumps(["sh", "-c", f'echo {word} $(id -un) >> "$QUORATE_VOLUME_LOGS/log"'])

        lines = ['user = "nobody"', 'volume.logs = { path = "logs" }', f"release = {append('release')}"]
        primary = self.start(*lines, program=["sleep", "infinity"])
        self.site.run(primary, "app", "exec", NAME, "--", *json.loads(append("exec")))
        self.site.kill(primary)
        log = self.site.mount_point(self.site.await_takeover(primary)).with_name("logs") / "log"
        self.assertEqual(log.read_text(), "release nobody\nexec nobody\n")
        self.site.start(primary)
        self.site.deploy('user = "daemon"', lines[1], program=["sleep", "infinity"])
        until("the new user has the files", lambda: log.owner() == "daemon", tolerate=(OSError,))

    def test_it_shows_in_the_status_and_the_metrics(self) -> None:
        primary = self.start()
        self.put(primary, "file", 5 * MB)
        until("the status has its size", lambda: self.site.volume(1).get("used_bytes", 0) > 5 * MB)
        self.assertRegex(self.site.status_text(1), r"volume data at data: .* used, each fsync needs 2 replicas")
        self.assertIn("a reply through Quorate", self.site.status_text(1))
        with self.lan.inside(1):
            headers = self.site.headers(1)
            metrics = urlopen(Request("http://127.0.0.1:4480/metrics", headers=headers)).read().decode()
        self.assertIn(f'quorate_volume_used_bytes{{app="{NAME}"}}', metrics)
        self.site.run(1, "app", "check", NAME)


class SmallDisks(Case):
    def new_site(self) -> Site:
        for machine, size in zip(self.lan.machines, ("2G", "400M", "2G"), strict=True):
            self.give_disk(machine, size)
        return super().new_site()

    def test_the_smallest_disk_bounds_the_volume(self) -> None:
        primary = self.start(volume="copies = 3")
        with self.assertRaisesRegex(HTTPException, "No space left"):
            for number in range(40):
                self.put(primary, f"file{number}", 10 * MB)
        remedy = f"free space on node {self.site.ids[2][:4]}"
        until("it names the node", lambda: remedy in self.site.status_text(1))
        self.assertEqual(self.site.settled(), primary)
        self.assert_intact(primary)

    def test_a_returning_standby_that_cannot_hold_the_volume_receives_none_of_it(self) -> None:
        self.start()
        self.site.kill(2)
        primary = self.site.await_takeover(2)
        for number in range(4):
            self.put(primary, f"file{number}", 100 * MB)

        self.site.start(2)
        until("it is left out", lambda: "has no space for the volumes" in self.site.status_text(1))
        # A transfer would have taken the whole disk by then.
        time.sleep(5)
        self.assertLess((self.site.replica(2) / "image").stat().st_blocks * 512, 10 * MB)


class Clusters(unittest.TestCase):
    """Each cluster is one node."""

    @classmethod
    def setUpClass(cls) -> None:
        isolate()

    def setUp(self) -> None:
        self.home = self.enterContext(machines(self._testMethodName[5:40])).home
        self.definition = self.home / "shop.toml"
        self.definition.write_text(
            'name = "shop"\nrun = ["sleep", "infinity"]\nvolume.data = { path = "data", copies = 1 }'
        )

    def node(self, name: str, **options: Any) -> Node:
        return self.enterContext(Node(BINARY, self.home / name, "--apps", listen=free_address()).start(**options))

    def shell(self, node: Node, script: str) -> str:
        command = ["app", "exec", NAME, "--", "sh", "-c", f'cd "$QUORATE_VOLUME_DATA"; {script}']
        until("it runs there", lambda: node.succeeds("app", "exec", NAME, "--", "true"))
        return node.run(*command)

    def founded(self, name: str, **options: Any) -> Node:
        node = self.node(name, **options)
        node.run("cluster", "init")
        node.retry("app", "apply", self.definition)
        self.shell(node, "echo first > log; head -c 20000000 /dev/urandom > large; sha1sum large > sum")
        return node

    def test_a_full_backup_restores_it(self) -> None:
        old = self.founded("old")
        old.run("backup", "create", *BACKUP_KEY, self.home / "backup")
        old.kill()
        new = self.node("new")
        new.run("backup", "restore", *BACKUP_KEY, self.home / "backup", "--yes")
        self.assertEqual(self.shell(new, "cat log; sha1sum -c sum"), "first\nlarge: OK\n")

    def test_a_standby_zone_takes_over_and_quarantines_what_a_failover_undoes(self) -> None:
        first = self.founded("first")
        second = self.node("second")
        second.run("cluster", "init")
        second.retry("zone", "follow", first.text("zone", "invite", NAME))
        self.shell(first, "echo second >> log")
        second.retry("zone", "promote", NAME, "--lossless")
        self.assertEqual(self.shell(second, "cat log; sha1sum -c sum; echo third >> log"), "first\nsecond\nlarge: OK\n")
        first.retry("zone", "promote", NAME, "--lossless")
        self.assertEqual(self.shell(first, "cat log"), "first\nsecond\nthird\n")

        until("the standby is current", lambda: "behind" in second.run("zone", "status", NAME))
        second.kill()
        self.shell(first, "echo lost >> log")
        first.kill()
        second.start().retry("zone", "promote", NAME, "--yes")
        self.assertEqual(self.shell(second, "cat log"), "first\nsecond\nthird\n")
        quarantine = first.start().data / "apps" / NAME / "quarantine"
        until("the old primary is a standby", lambda: b"is quarantined" in first.attempt("zone", "status").stdout)
        [image] = quarantine.iterdir()
        run("e2fsck", "-p", "-E", "journal_only", image)
        self.assertIn("lost", run("debugfs", "-R", "cat /data/log", image))

    def test_the_last_process_of_a_mount_namespace_can_be_killed(self) -> None:
        node = self.founded("alone", wrapper=["unshare", "--mount"])
        own = Path(f"/proc/{node.process.pid}")
        namespace = (own / "ns/mnt").readlink()
        [device] = re.findall(r" 0:(\d+) .* fuse\.quorate ", (own / "mountinfo").read_text())

        def kill_others(name: str = "") -> bool:
            """Returns whether none was left."""
            count = 0
            for process in set(Path("/proc").glob("[0-9]*")) - {own}:
                with suppress(OSError):
                    if (process / "ns/mnt").readlink() == namespace and name in (process / "comm").read_text():
                        os.kill(int(process.name), signal.SIGKILL)
                        count += 1
            return count == 0

        def is_alone() -> bool:
            # A helper cannot exit while the node is stopped, and a running node would unmount without its program.
            node.process.send_signal(signal.SIGCONT)
            until("there is no helper", lambda: kill_others("quorate-volume"), interval_s=0.001)
            node.process.send_signal(signal.SIGSTOP)
            kill_others()
            time.sleep(1)
            return kill_others()

        until("only the node is left", is_alone)
        node.process.kill()
        try:
            until("the node has exited", lambda: node.process.poll() is not None, 30)
        except Failure:
            # Otherwise the node would stay, and every `sync` on this machine would wait for it.
            run("unshare", "--mount", "sh", "-c", f"mount -t fusectl none /mnt && echo 1 > /mnt/{device}/abort")
            raise

    def test_a_machine_that_cannot_have_volumes_says_why(self) -> None:
        node = self.node("limited", wrapper=["setpriv", "--bounding-set", "-sys_admin"])
        node.run("cluster", "init")
        node.retry("app", "apply", self.definition)
        until("it says why", lambda: b"CAP_SYS_ADMIN" in node.attempt("app", "status", NAME).stdout)
        self.assertFalse((node.data / "apps" / NAME / "mounts").exists())
