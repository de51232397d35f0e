"""What an idle application leaves on its disks."""

import time
from pathlib import Path

from volume_case import Case, now
from volume_site import NAME

# More than two checks of the history, and than the time for which the last one counts.
IDLE_S = 25


def change_times(directory: Path) -> dict[Path, int]:
    files = [file for part in ("database", "past") for file in (directory / part).rglob("*") if file.is_file()]
    return {file: file.stat().st_mtime_ns for file in files}


class Idle(Case):
    def test_it_writes_nothing_and_its_idle_time_outlasts_a_crash(self) -> None:
        primary = self.start()
        body = self.put(primary, "deleted")
        self.await_point()

        standby = self.site.other_than(primary)
        directories = [self.site.data(machine) / "apps" / NAME for machine in self.lan.machines]
        before = list(map(change_times, directories))
        time.sleep(IDLE_S)
        then = now()
        self.assertEqual(list(map(change_times, directories)), before)

        # After a missed write, the standby cannot infer that the state had lasted.
        self.site.kill(standby)
        self.delete(primary, "deleted")
        self.site.start(standby)
        self.site.settled()
        export = ["app", "volume", "export", NAME, "--to", str(self.home / "file"), "--path", "deleted"]
        self.site.run(standby, *export, "--at", then)
        self.assertEqual((self.home / "file").read_bytes(), body)
