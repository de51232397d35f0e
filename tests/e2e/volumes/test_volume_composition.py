"""Volumes together with the other features of applications."""

import json
import os
import signal
import time
from pathlib import Path

from quorate_harness import TIMEOUT_S, run, until
from volume_case import MB, Case
from volume_site import NAME

SLEEP = ["sleep", "infinity"]


def shell(script: str) -> str:
    return json.dumps(["sh", "-c", script])


class Deploys(Case):
    def test_an_artifact_reaches_its_volume_in_every_version(self) -> None:
        def deploy(version: str) -> None:
            for name, last in [("migrate", ""), ("serve", "exec sleep infinity")]:
                script = self.home / "build" / name
                script.parent.mkdir(exist_ok=True)
                script.write_text(f"#!/bin/sh\necho {name} {version} >> data/log && sync data/log\n{last}\n")
                script.chmod(0o755)
            self.site.deploy('artifact = "build"', 'release = ["./migrate"]', 'user = "nobody"', program=["./serve"])

        def await_log(machine: int, *lines: str) -> None:
            log = self.site.mount_point(machine) / "log"
            until(f"it has {lines}", lambda: tuple(log.read_text().splitlines()) == lines, tolerate=(OSError,))

        deploy("1")
        primary = self.site.settled()
        await_log(primary, "migrate 1", "serve 1")
        deploy("2")
        await_log(primary, "migrate 1", "serve 1", "migrate 2", "serve 2")
        self.site.settled()
        until("its trial ends without a warning", lambda: "warning" not in self.site.status_text(1))
        self.site.kill(primary)
        await_log(self.site.await_takeover(primary), "migrate 1", "serve 1", "migrate 2", "serve 2", "serve 2")

    def test_what_a_job_has_written_survives_its_machine(self) -> None:
        job = shell('echo ran >> "$QUORATE_VOLUME_DATA/log"')
        primary = self.start(f'job.note = {{ schedule = "* * * * *", run = {job} }}', program=SLEEP)
        until("it has run", lambda: '"succeeded"' in json.dumps(self.site.status(primary)), 60 + TIMEOUT_S)
        self.site.kill(primary)
        self.assertEqual((self.site.mount_point(self.site.await_takeover(primary)) / "log").read_text(), "ran\n")

    def test_applications_with_the_same_volume_names_are_separate(self) -> None:
        def other(machine: int, script: str) -> bytes:
            command = ["app", "exec", "other", "--", "sh", "-c", f'cd "$QUORATE_VOLUME_DATA" && {script}']
            return self.site.attempt(machine, *command).stdout

        primary = self.start()
        definition = self.home / "other.toml"
        lines = ['name = "other"', f"run = {json.dumps(SLEEP)}", 'volume.data.path = "data"', 'ttl = "3s"']
        definition.write_text("\n".join([*lines, f'place.beside = ["{NAME}"]']))
        self.site.run(1, "app", "apply", definition)
        self.put(primary, "first")
        self.assertEqual(until("it runs", lambda: other(primary, "touch own && ls")), b"own\n")
        self.site.run(1, "app", "stop", "other")
        self.put(primary, "second")
        self.assertFalse((self.site.mount_point(primary) / "own").exists())
        self.site.run(1, "app", "start", "other")
        until("it runs again", lambda: other(primary, "ls"))
        self.site.kill(primary)
        successor = self.site.await_takeover(primary)
        self.assert_intact(successor)
        self.assertEqual(until("it has followed", lambda: other(successor, "ls")), b"own\n")


class PlannedStops(Case):
    def start_saver(self) -> int:
        """Starts a program that writes 20 MB when it is asked to stop, without an fsync."""
        save = f"head -c {20 * MB} /dev/urandom | tee saved | sha1sum > {self.home}/sum; exit"
        script = f"cd \"$QUORATE_VOLUME_DATA\"; trap '{save}' TERM; touch up; while :; do sleep 0.1; done"
        primary = self.start(program=["sh", "-c", script])
        until("it has started", (self.site.mount_point(primary) / "up").exists)
        return primary

    def assert_saved(self, machine: int) -> None:
        found = run("sha1sum", input=(self.site.mount_point(machine) / "saved").read_bytes())
        self.assertEqual(found, (self.home / "sum").read_text())

    def test_a_drain_moves_everything(self) -> None:
        primary = self.start_saver()
        self.site.run(1, "node", "drain", self.site.ids[primary])
        self.assert_saved(self.site.await_takeover(primary))
        self.await_clean(primary)

    def test_a_shutdown_loses_nothing_and_leaves_nothing_mounted(self) -> None:
        primary = self.start_saver()
        os.kill(self.site.node_process(primary), signal.SIGTERM)
        until("its processes have ended", lambda: not self.lan.processes(primary))
        self.assertEqual(self.site.mounts(primary), [])
        self.assert_saved(self.site.await_takeover(primary))

    def test_all_nodes_shut_down_at_once(self) -> None:
        self.start_saver()
        self.site.stop_nodes()
        for machine in self.lan.machines:
            self.assertEqual(self.site.mounts(machine), [])
        for machine in self.lan.machines:
            self.site.start(machine)
        self.assert_saved(self.site.settled())


class Links(Case):
    """The node is root, and a program with its own user leaves links to files that are not its own."""

    def setUp(self) -> None:
        super().setUp()
        self.outside = self.home / "outside"
        (self.outside / "inner").mkdir(mode=0o700, parents=True)
        (self.outside / "inner" / "secret").write_text("secret")
        self.before = self.listing()
        self.own = self.home / "own"
        self.own.mkdir()
        run("chown", "nobody", self.own)

    def listing(self) -> str:
        return run("find", self.outside, "-printf", "%p %u %m %s %D %C@\n")

    def link(self, path: Path, target: Path) -> None:
        run("setpriv", "--reuid", "nobody", "ln", "-s", target, path)

    def deploy_at(self, path: Path) -> None:
        self.site.apply(SLEEP, ['user = "nobody"', f'volume.data.path = "{path}"'])

    def test_a_link_in_the_volume_is_copied_and_never_followed(self) -> None:
        primary = self.start('user = "nobody"', program=SLEEP)
        self.link(self.site.mount_point(primary) / "link", self.outside)
        export = ["app", "volume", "export", NAME, "--to"]
        self.assert_refused(primary, "did not have", *export, self.home / "no", "--path", "link/inner/secret")
        self.site.run(primary, *export, self.home / "one", "--path", "link/")
        self.assertEqual((self.home / "one").readlink(), self.outside)
        self.site.run(primary, *export, self.home / "all")
        self.site.deploy('user = "daemon"', program=SLEEP)
        top = self.site.mount_point(primary)
        until("the new user has the files", lambda: top.owner() == "daemon", tolerate=(OSError,))
        self.site.stop_program()
        self.site.run(primary, "app", "volume", "import", NAME, "--from", self.home / "all", "--overwrite")
        self.site.run(1, "app", "start", NAME)
        self.assertEqual((self.site.mount_point(self.site.settled()) / "link").readlink(), self.outside)
        self.assertEqual(self.listing(), self.before)

    def test_an_import_does_not_read_through_a_link(self) -> None:
        self.link(self.own / "data", self.outside / "inner")
        self.deploy_at(self.own / "data")
        until("it does not start", lambda: "app volume import" in self.site.status_text(1))
        self.site.stop_program()
        self.assert_refused(1, "symbolic link", "app", "volume", "import", NAME)
        self.assert_refused(1, "symbolic link", "app", "volume", "import", NAME, "--from", self.own / "data")

    def test_an_export_does_not_write_through_a_link(self) -> None:
        primary = self.start('user = "nobody"', program=SLEEP)
        self.link(self.own / "exports", self.outside)
        self.assert_refused(primary, "symbolic link", "app", "volume", "export", NAME, "--to", self.own / "exports/new")
        self.assertEqual(self.listing(), self.before)

    def test_a_volume_is_not_mounted_through_a_link(self) -> None:
        self.link(self.own / "state", self.outside)
        self.deploy_at(self.own / "state" / "data")
        until("the link is refused", lambda: "symbolic link" in self.site.status_text(1))
        self.assertEqual(self.listing(), self.before)
        # The program has not run, so its log is empty.
        until("it has failed", lambda: self.site.status(1).get("state") == "failed")
        self.assertNotIn("app logs", self.site.status_text(1))

    def test_an_image_whose_volume_is_a_link_is_not_restored(self) -> None:
        primary = self.start('user = "nobody"', program=SLEEP)
        image = self.home / "image"
        run("mkfs.ext4", "-q", image, "64M")
        run("debugfs", "-w", "-R", f"symlink data {self.outside}", image)
        self.assert_refused(primary, "is not a directory", "app", "restore", NAME, "--yes", "--from", image)
        self.assertEqual(self.listing(), self.before)


class Upkeep(Case):
    def test_a_stopped_application_is_scrubbed_and_repaired_at_its_start(self) -> None:
        primary = self.start()
        self.put(primary, "large", 60 * MB)
        body = self.put(primary, "precious", MB)
        self.site.stop_program()
        time.sleep(2)
        standby = self.site.other_than(primary)
        self.site.run(standby, "scrub")
        path = self.site.replica(standby) / "image"
        start = 4096 * int(run("debugfs", "-R", "bmap /data/precious 0", path))
        with path.open("r+b") as image:
            times = os.stat(image.fileno())
            os.pwrite(image.fileno(), b"damage", start)
            os.utime(image.fileno(), ns=(times.st_atime_ns, times.st_mtime_ns))
            for _ in range(2):
                scrubbed = self.site.attempt(standby, "scrub")
                self.assertEqual(scrubbed.returncode, 6)
                self.assertIn(b"volume-image/image: blocks do not match", scrubbed.stdout)
            self.site.run(1, "app", "start", NAME)
            until("the repair is logged", lambda: "repaired a damaged" in self.lan.log(standby, "node").read_text())
            self.assert_intact(self.site.settled())
            self.site.stop()
            self.assertEqual(os.pread(image.fileno(), 4096, start), body[:4096])

    def test_space_that_was_freed_just_before_a_crash_is_discarded(self) -> None:
        primary = self.start(volume='keep = "0s"')
        self.put(primary, "large", 250 * MB)
        # The next mount frees an open file without a name, but does not discard it.
        with (self.site.mount_point(primary) / "large").open("rb"):
            self.delete(primary, "large")
            self.site.kill(primary)
        image = self.site.replica(self.site.await_takeover(primary)) / "image"
        # The journal has 64 MiB, and as much may wait for the next checkpoint.
        until("the image has shrunk", lambda: image.stat().st_blocks * 512 < 160 * MB)

    def test_a_restore_of_volumes_does_not_mention_sqlite(self) -> None:
        primary = self.start()
        done = self.site.attempt(primary, "app", "restore", NAME, "--at", self.await_point(), "--yes")
        self.assertIn(b"is restored", done.stdout)
        self.assertNotIn(b"SQLite", done.stdout + done.stderr)
