"""Nodes on small disks that another process fills, and the files that give way to volumes."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import Request, urlopen

from quorate_harness import run, until
from volume_case import BINARY, MB, Case
from volume_site import NAME, Site

FILLER = Path(__file__).with_name("disk_filler.py")


class FullDisks(Case):
    def new_site(self) -> Site:
        self.give_disk(1, "400M")
        self.give_disk(2, "400M")
        (self.home / "n3").mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=400M", "tmpfs", self.home / "n3")
        return super().new_site()

    @contextmanager
    def full_disks(self) -> Iterator[None]:
        """Has a process of root take every byte, and all that is freed."""
        files = [self.site.data(machine) / "stranger" for machine in self.lan.machines]
        with subprocess.Popen([sys.executable, FILLER, *files]) as filler:
            try:
                self.await_full()
                yield
            finally:
                filler.kill()
        for file in files:
            file.unlink()

    def await_full(self) -> None:
        def is_full(machine: int) -> bool:
            disk = os.statvfs(self.site.data(machine))
            return not disk.f_bavail and b"disk is full" in self.site.attempt(machine, "doctor").stdout

        until("every node knows that its disk is full", lambda: all(map(is_full, self.lan.machines)))

    def reserve_bytes(self, machine: int) -> int:
        with self.lan.inside(machine):
            request = Request("http://127.0.0.1:4480/metrics", headers=self.site.headers(machine))
            lines = urlopen(request).read().decode().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("quorate_disk_reserve_bytes"))

    def history_bytes(self, machine: int) -> int:
        return sum(file.stat().st_size for file in self.site.replica(machine).glob("undo-*"))

    def make_history(self, primary: int) -> None:
        self.put(primary, "deleted", 20 * MB)
        self.await_point()
        self.delete(primary, "deleted")

    def test_the_cluster_keeps_its_votes_and_frees_space(self) -> None:
        primary = self.start()
        self.put(primary, "file")
        self.site.run(1, "reg", "put", "kept", "yes")
        self.site.run(1, "put", "unneeded", "yes")
        reserved = self.reserve_bytes(1)

        with self.full_disks():
            self.assert_refused(1, "disk is full", "reg", "put", "new", "data")
            self.assert_refused(2, "disk is full", "put", "new", "data")
            self.assertIn(b"reserve", self.site.attempt(3, "status").stdout)

            # These entries outgrow what the journal had when the disk filled.
            for number in range(8):
                self.site.run(1, "reg", "txn", "--then", f"delete {'k' * 60_000}{number}")
            self.assertLess(self.reserve_bytes(1), reserved)
            self.site.run(1, "delete", "unneeded")
            self.site.run(2, "app", "stop", NAME)

            for machine in self.lan.machines:
                self.site.kill(machine)
            for machine in self.lan.machines:
                self.site.start(machine)
            self.assert_all_vote()
            self.site.run(3, "app", "remove", NAME)

            self.site.stop_nodes()
            for machine in self.lan.machines:
                self.site.start(machine)
            self.assert_all_vote()

        until("writes are accepted again", lambda: not self.site.attempt(1, "reg", "put", "new", "data").returncode)
        until("the reserve is whole again", lambda: self.reserve_bytes(1) >= reserved)
        self.assert_intact(self.start())

    def assert_all_vote(self) -> None:
        for machine in self.lan.machines:
            self.site.run(machine, "reg", "txn", "--timeout", "30s", "--then", "delete absent")
            self.assertEqual(self.site.run(machine, "reg", "get", "kept").strip(), "yes")

    def test_the_history_of_a_stopped_application_gives_way(self) -> None:
        primary = self.start()
        self.put(primary, "file")
        self.make_history(primary)
        self.site.stop_program()
        until("the deleted file is in the history", lambda: self.history_bytes(1) > 20 * MB)

        stranger = self.site.data(1) / "stranger"
        run("fallocate", "-l", str(shutil.disk_usage(stranger.parent).free - 20 * MB), stranger)
        until("the history has given way", lambda: self.history_bytes(1) < MB, tolerate=(FileNotFoundError,))
        self.assertGreater(self.history_bytes(2), 20 * MB)

        stranger.unlink()
        self.site.run(1, "app", "start", NAME)
        self.assert_intact(self.site.settled())

    def test_a_blob_leaves_what_a_volume_has_allocated(self) -> None:
        primary = self.start()
        allocated = self.site.mount_point(primary) / "allocated"
        run("fallocate", "-l", str(180 * MB), allocated)

        standby = self.site.other_than(primary)
        record = self.site.replica(standby) / "space"
        until(
            "the standby has heard of it",
            lambda: json.loads(record.read_text())["allocated"] >= 180 * MB,
            tolerate=(OSError, ValueError),
        )

        def put() -> bytes:
            command = [str(BINARY), "--data", str(self.site.data(standby)), "put", "long", "-"]
            done = subprocess.run(command, input=os.urandom(120 * MB), capture_output=True, check=False)
            return done.stderr if done.returncode else b"stored"

        self.assertIn(b"not enough free disk space", put())

        allocated.unlink()
        until("the blob fits", lambda: put() == b"stored", interval_s=2)
