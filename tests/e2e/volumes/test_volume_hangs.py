"""A volume never wedges its machine."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from quorate_harness import run, until
from quorate_harness.process import attempt
from volume_case import BINARY, MB, Case
from volume_site import NAME, Site

WRITER = 'cd "$QUORATE_VOLUME_DATA"; while dd if=/dev/urandom of=f bs=64k count=4 conv=fsync status=none; do :; done'


def names(processes: set[int]) -> dict[int, str]:
    found = {}
    for process in processes:
        try:
            found[process] = Path(f"/proc/{process}/comm").read_text().strip()
        except OSError:
            continue
    return found


class HungDisk(Case):
    def new_site(self) -> Site:
        for machine in self.lan.machines:
            self.give_disk(machine, "2G")
        return super().new_site()

    @contextmanager
    def frozen(self, machine: int) -> Iterator[None]:
        run("fsfreeze", "--freeze", self.site.data(machine))
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.site.data(machine))

    def test_another_node_takes_over_from_a_hung_disk(self) -> None:
        primary = self.start(program=["sh", "-c", WRITER])
        kept = self.site.mount_point(primary) / "kept"
        kept.write_text("synced")
        run("sync", kept)
        with self.frozen(primary):
            successor = self.site.await_takeover(primary)
            self.assertEqual((self.site.mount_point(successor) / "kept").read_text(), "synced")
            # Only the node itself may wait for its disk.
            until("the program has ended", lambda: not {"sh", "dd"} & {*names(self.lan.processes(primary)).values()})
        self.await_clean(primary)
        self.site.settled()

    def test_writes_go_on_beside_a_replica_whose_disk_hangs(self) -> None:
        primary = self.start()
        self.put(primary, "before")
        with self.frozen(self.site.other_than(primary)):
            self.put(primary, "meanwhile", 30 * MB)
        self.assertEqual(self.site.settled(), primary)
        self.assert_intact(primary)


class Memory(Case):
    LIMIT_BYTES = 250 * MB

    def new_site(self) -> Site:
        self.cgroups: list[Path] = []
        return super().new_site()

    def new_cgroup(self) -> Path:
        """Returns a cgroup with a memory limit, below this process's own."""
        lines = Path("/proc/self/cgroup").read_text().splitlines()
        own = dict(line.split(":", 2)[1:] for line in lines)
        top, limit = ("memory" + own["memory"], "limit_in_bytes") if "memory" in own else ("." + own[""], "max")
        cgroup = Path("/sys/fs/cgroup", top, f"quorate-volumes-{os.getpid()}")
        try:
            cgroup.mkdir()
            self.addCleanup(self.remove_cgroup, cgroup)
            (cgroup / f"memory.{limit}").write_text(str(self.LIMIT_BYTES))
        except OSError as error:
            self.skipTest(f"cannot limit memory: {error}")
        return cgroup

    def remove_cgroup(self, cgroup: Path) -> None:
        for machine in self.lan.machines:
            self.lan.kill(machine)
        until("the cgroup is removed", lambda: attempt("rmdir", cgroup).returncode == 0)

    def test_a_machine_writes_more_than_fits_its_memory(self) -> None:
        primary = self.start(volume='keep = "0s"')
        cgroup = self.new_cgroup()
        for process in self.lan.processes(primary):
            (cgroup / "cgroup.procs").write_text(str(process))
        for number in range(8):
            self.put(primary, f"file{number}", 50 * MB)
        usage = next(it for it in map(cgroup.joinpath, ("memory.max_usage_in_bytes", "memory.peak")) if it.exists())
        self.assertGreater(int(usage.read_text()), self.LIMIT_BYTES * 0.95)
        self.assert_intact(primary)
        self.assertEqual(self.site.settled(), primary)
        self.site.stop_program()
        self.await_clean(primary)

    def test_a_machine_recovers_from_running_out_of_memory(self) -> None:
        primary = self.start(volume='keep = "0s"')
        self.put(primary, "kept")
        cgroup = self.new_cgroup()
        for process in self.lan.processes(primary):
            (cgroup / "cgroup.procs").write_text(str(process))
        hog = "import os\nall = []\nfile = open(os.environ['QUORATE_VOLUME_DATA'] + '/hog', 'wb')\n"
        hog += "while True: all.append(os.urandom(1 << 20)); file.write(all[-1])"
        ended = self.site.attempt(primary, "app", "exec", NAME, "--", "python3", "-c", hog)
        self.assertNotEqual(ended.returncode, 0)
        until("no process is in state D", lambda: not self.site.stuck_processes(primary))
        self.site.kill(primary)
        self.site.start(primary)
        self.assert_intact(self.site.settled())


class Interruptions(Case):
    def setUp(self) -> None:
        super().setUp()
        self.primary = self.start()
        self.put(self.primary, "large", 60 * MB)
        self.exports = self.home / "exports"
        self.exports.mkdir()
        self.export = ["app", "volume", "export", NAME, "--to", f"{self.exports}/copy"]

    def begin(self, *words: str | Path) -> subprocess.Popen[bytes]:
        """Starts a command, and returns while its files are being copied."""
        client = self.lan.start(self.primary, "client", [BINARY, "--data", self.site.data(self.primary), *words])
        until("it copies", lambda: "cp" in self.running(), interval_s=0.002)
        return client

    def running(self) -> set[str]:
        return set(names(self.lan.processes(self.primary)).values())

    def begin_import(self) -> subprocess.Popen[bytes]:
        source = self.home / "source"
        source.mkdir()
        for number in range(20_000):
            (source / str(number)).write_bytes(bytes([1]) * 5_000)
        self.site.stop_program()
        self.command = ["app", "volume", "import", NAME, "--from", str(source), "--overwrite"]
        return self.begin(*self.command)

    def kill_node(self) -> None:
        os.kill(self.site.node_process(self.primary), signal.SIGKILL)
        until("its processes have ended", lambda: not self.lan.processes(self.primary))
        self.site.start(self.primary)

    def assert_exports(self) -> None:
        self.assertEqual((self.exports / "copy" / "large").stat().st_size, 60 * MB)
        self.assertEqual(os.listdir(self.exports), ["copy"])

    def test_an_export_outlives_its_client(self) -> None:
        self.begin(*self.export).kill()
        until("it is complete", (self.exports / "copy").exists)
        until("it is unmounted", lambda: "export-" not in "".join(self.site.mounts(self.primary)))
        self.assert_exports()
        self.site.stop_program()
        self.await_clean(self.primary)

    def test_an_export_whose_node_is_killed_leaves_nothing(self) -> None:
        self.begin(*self.export)
        self.kill_node()
        self.assertEqual(os.listdir(self.exports), [])
        self.site.settled()
        self.site.run(self.primary, *self.export)
        self.assert_exports()
        self.site.stop_program()
        self.await_clean(self.primary)

    def test_an_export_whose_node_shuts_down_leaves_nothing(self) -> None:
        self.begin(*self.export)
        os.kill(self.site.node_process(self.primary), signal.SIGTERM)
        until("its processes have ended", lambda: not self.lan.processes(self.primary))
        self.assertIn(os.listdir(self.exports), [[], ["copy"]])
        self.site.start(self.primary)
        self.await_clean(self.primary)

    def test_an_import_outlives_its_client(self) -> None:
        self.begin_import().kill()
        until("it has ended", lambda: not {"cp", "quorate-volume"} & self.running())
        self.await_clean(self.primary)
        self.site.run(1, "app", "start", NAME)
        files = os.listdir(self.site.mount_point(self.site.settled()))
        self.assertEqual(len([it for it in files if it.isdigit()]), 20_000)

    def test_an_import_whose_node_is_killed_changes_nothing(self) -> None:
        self.begin_import()
        self.kill_node()
        self.await_clean(self.primary)
        self.site.run(1, "app", "start", NAME)
        self.assert_intact(self.site.settled())
        self.assertFalse((self.site.replica(self.primary) / "seed").exists())
        self.site.stop_program()
        self.site.run(self.primary, *self.command)
