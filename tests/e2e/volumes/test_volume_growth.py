"""Volumes on disks that are enlarged. Each disk is a tmpfs, whose size can be changed while it is in use."""

import os
import shutil

from quorate_harness import run, until
from volume_case import MB, Case
from volume_site import NAME, Site

DISK_BYTES = 300 * MB


class Growth(Case):
    def new_site(self) -> Site:
        for machine in self.lan.machines:
            directory = self.home / f"n{machine}"
            directory.mkdir()
            run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "disk", directory)
        return super().new_site()

    def enlarge(self, factor: int) -> None:
        for machine in self.lan.machines:
            run("mount", "-o", f"remount,size={factor * DISK_BYTES}", self.site.data(machine))

    def await_space(self, primary: int, least: int) -> None:
        until("the volume may hold more", lambda: (self.site.volume(primary).get("limit_bytes") or 0) > least)

    def test_a_volume_that_runs_short_grows_to_its_disks(self) -> None:
        primary = self.start()
        self.put(primary, "kept")
        root = self.site.mount_point(primary)
        size = shutil.disk_usage(root).total
        self.enlarge(200)
        self.await_space(primary, DISK_BYTES)
        self.assertEqual(shutil.disk_usage(root).total, size, "space that is not needed is worth no restart")

        with (root / "large").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, size * 85 // 100)
        self.await_space(primary, 50 * DISK_BYTES)
        self.assert_intact(self.site.settled())

    def test_an_image_with_small_blocks_is_restored_and_replicated(self) -> None:
        primary = self.start()
        image = self.home / "image"
        run("mkfs.ext4", "-q", "-b", "1024", image, "64M")
        run("debugfs", "-w", "-R", "mkdir data", image)
        self.site.run(primary, "app", "restore", NAME, "--yes", "--from", image)

        primary = self.site.settled()
        self.assertEqual(os.statvfs(self.site.mount_point(primary)).f_bsize, 1024)
        self.assertLess(shutil.disk_usage(self.site.mount_point(primary)).free, DISK_BYTES - 48 * MB)
        self.put(primary, "new")
        self.site.kill(primary)
        self.assert_intact(self.site.await_takeover(primary))
