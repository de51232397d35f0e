"""Injects random faults below a volume, and checks that every flushed block survives and the file system is clean.

Each machine has a disk that loses its unsynced writes in a power cut. It needs `fio`.
"""

import argparse
import fcntl
import os
import random
import signal
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from quorate_harness import Failure, require, run, until
from quorate_harness.process import attempt
from volume_site import NAME, Site, isolate, machines, unmount_below

FILES = 8
FAULTS_PER_CHECK = 10
BLOCK_BYTES = 4096
# With this flag, ext4 drops whatever has not reached its device.
SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
# A write may be on only two machines, so only one has a disk that damages data.
BAD_MACHINE = 1


class Disk:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.image = directory.with_suffix(".disk")
        directory.mkdir()
        run("mkfs.ext4", "-q", self.image, "2G")
        self.mount()

    def mount(self) -> None:
        run("mount", "-o", "loop", self.image, self.directory)

    def lose_power(self) -> None:
        descriptor = os.open(self.directory, os.O_RDONLY)
        fcntl.ioctl(descriptor, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        os.close(descriptor)

    def remount(self) -> None:
        unmount_below(self.directory)
        until("the disk is unused", lambda: attempt("umount", self.directory).returncode == 0)
        self.mount()


def fio(file: Path, generation: int, *options: str) -> bool:
    """Each block has its offset and the file's generation."""
    job = ["--name=job", f"--filename={file}", "--rw=randwrite", "--size=1m", "--bs=4k", "--fallocate=none"]
    pattern = ["--verify=pattern", f"--verify_pattern=0x{generation:08x}%o", "--verify_state_save=0"]
    return attempt("fio", "--thread", *job, *pattern, *options).returncode == 0


class Campaign:
    def __init__(self, site: Site, disks: dict[int, Disk], seed: int) -> None:
        self.site = site
        self.disks = disks
        self.random = random.Random(seed)
        self.generation = 0
        # The generation of each file whose last write was flushed.
        self.flushed: dict[str, int] = {}
        self.verified = 0
        self.stopped = threading.Event()
        self.writer = threading.Thread()

    def write(self, directory: int) -> None:
        # Through the descriptor, no write reaches another mount at the same path.
        home = Path(f"/proc/{os.getpid()}/fd/{directory}")
        while not self.stopped.is_set():
            self.generation += 1
            name = f"file{self.generation % FILES}"
            self.flushed.pop(name, None)
            try:
                if self.generation % 3 == 0:
                    (home / name).unlink(missing_ok=True)
                if not fio(home / name, self.generation, "--do_verify=0", "--fsync=32", "--end_fsync=1"):
                    break
                os.fsync(directory)
            except OSError:
                break
            self.flushed[name] = self.generation
        os.close(directory)

    def end_writes(self) -> None:
        self.stopped.set()
        self.writer.join()

    def power_cut(self, victims: list[int]) -> None:
        for machine in victims:
            self.site.lan.pause(machine)
        for machine in victims:
            self.disks[machine].lose_power()
        # The node goes first, because the other processes may wait for its device.
        for machine in victims:
            self.site.kill(machine)
        time.sleep(self.random.uniform(0, 4))
        self.end_writes()
        for machine in victims:
            self.disks[machine].remount()
            self.site.start(machine)

    def kill(self, machine: int) -> None:
        self.site.kill(machine)
        time.sleep(self.random.uniform(0, 4))
        self.site.start(machine)

    def interrupt(self, begin: Callable[[], None], end: Callable[[], None]) -> None:
        begin()
        time.sleep(self.random.uniform(0.2, 5))
        end()

    def flip(self) -> None:
        """Flips a bit in the image, while the other machines have the same contents."""
        self.end_writes()
        self.site.settled()
        with (self.site.replica(BAD_MACHINE) / "image").open("r+b") as image:
            descriptor = image.fileno()
            try:
                start = os.lseek(descriptor, self.random.randrange(160 << 20), os.SEEK_DATA)
            except OSError:
                start = 0
            offset = start // BLOCK_BYTES * BLOCK_BYTES + self.random.randrange(BLOCK_BYTES)
            os.pwrite(descriptor, bytes([os.pread(descriptor, 1, offset)[0] ^ 1]), offset)
            os.fsync(descriptor)
        self.site.attempt(BAD_MACHINE, "scrub")

    def inject(self, primary: int) -> str:
        lan = self.site.lan
        victim = self.random.choice([primary, *lan.machines])
        node = self.site.node_process(victim)
        faults: dict[str, Callable[[], None]] = {
            "power cut": lambda: self.power_cut([victim]),
            "power cut of two": lambda: self.power_cut([primary, self.site.other_than(primary)]),
            "power cut of all": lambda: self.power_cut(list(lan.machines)),
            "kill": lambda: self.kill(victim),
            "partition": lambda: self.interrupt(lambda: lan.split(victim), lambda: lan.heal(victim)),
            "paused node": lambda: self.interrupt(
                lambda: os.kill(node, signal.SIGSTOP), lambda: os.kill(node, signal.SIGCONT)
            ),
            "flipped bit": self.flip,
        }
        name = self.random.choice(list(faults))
        faults[name]()
        return name

    def verify(self) -> bool:
        """Reads every flushed file on the primary. It fails if that changes meanwhile."""
        home = self.site.mount_point(self.site.settled(timeout_s=120))
        options = ["--verify_only", "--allow_file_create=0", "--invalidate=1"]
        return all(fio(home / name, generation, *options) for name, generation in self.flushed.items())

    def fault(self) -> str:
        def open_volume() -> tuple[int, int]:
            primary = self.site.settled(timeout_s=120)
            return primary, os.open(self.site.mount_point(primary), os.O_RDONLY)

        primary, directory = until("the volume is mounted", open_volume, tolerate=(OSError,))
        self.stopped.clear()
        self.writer = threading.Thread(target=self.write, args=[directory])
        self.writer.start()
        time.sleep(self.random.uniform(0.5, 2))
        name = self.inject(primary)
        self.end_writes()
        until(f"every flushed block is there after a {name}", self.verify, interval_s=1)
        self.verified += len(self.flushed)
        return name

    def check_images(self) -> None:
        self.site.stop_program()
        for machine in self.site.lan.machines:
            until("nothing is left mounted", lambda: not self.site.mounts(machine))  # noqa: B023
            replica = self.site.replica(machine)
            # The replica has this lock until it has closed.
            run("flock", replica, "e2fsck", "-fn", replica / "image")
            if "running e2fsck" in self.site.lan.log(machine, "node").read_text():
                raise Failure(f"machine {machine} had to repair the file system")
        self.site.run(1, "app", "start", NAME)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--faults", type=int, default=200, metavar="N")
    parser.add_argument("--seed", type=int, default=1, metavar="N")
    options = parser.parse_args()
    require("fio", "Debian's fio")
    isolate()
    with machines("faults") as lan:
        disks = {machine: Disk(lan.home / f"n{machine}") for machine in lan.machines}
        site = Site(lan, options.binary.resolve())
        site.deploy(program=["sleep", "infinity"], volume='size = "100MB"')
        campaign = Campaign(site, disks, options.seed)
        counts: Counter[str] = Counter()
        for number in range(1, options.faults + 1):
            counts[campaign.fault()] += 1
            if number % FAULTS_PER_CHECK == 0 or number == options.faults:
                campaign.check_images()
                print(
                    f"{number} faults, {campaign.verified} files verified, e2fsck is clean: {dict(counts)}", flush=True
                )


if __name__ == "__main__":
    main()
