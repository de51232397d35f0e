"""The base class of the tests that use a `Site`."""

import hashlib
import os
import time
import unittest
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from quorate_harness import run, until
from volume_site import Site, isolate, machines

BINARY = Path(os.environ["QUORATE"]).resolve()
MB = 1_000_000


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S")


class Case(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        isolate()

    def setUp(self) -> None:
        self.lan = self.enterContext(machines(self._testMethodName[5:40]))
        self.home = self.lan.home
        self.site = self.new_site()
        self.expected: dict[str, str] = {}

    def new_site(self) -> Site:
        return Site(self.lan, BINARY)

    def give_disk(self, machine: int, size: str) -> None:
        """Mounts a new file system at a machine's data directory, before its node first starts."""
        directory = self.home / f"n{machine}"
        directory.mkdir()
        run("mkfs.ext4", "-q", directory.with_suffix(".disk"), size)
        run("mount", "-o", "loop", directory.with_suffix(".disk"), directory)

    def start(self, *lines: str, **options: Any) -> int:
        self.site.deploy(*lines, **options)
        return self.site.settled()

    def put(self, machine: int, name: str, size: int = 20_000) -> bytes:
        body = os.urandom(size)
        if not self.expected:
            # The program may not be listening yet.
            self.site.digests(machine)
        self.site.ask(machine, "PUT", f"/{name}", body)
        self.expected[name] = hashlib.sha1(body).hexdigest()
        return body

    def delete(self, machine: int, name: str) -> None:
        self.site.ask(machine, "DELETE", f"/{name}")
        del self.expected[name]

    def assert_intact(self, machine: int) -> None:
        self.assertEqual(self.site.digests(machine), self.expected)

    def assert_refused(self, machine: int, text: str, *words: object) -> None:
        done = self.site.attempt(machine, *words)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(text, done.stderr.decode())

    def await_point(self) -> str:
        """Returns a time whose restore point has the current state."""
        # A point is recorded within ten seconds, and one that follows within five may replace it.
        time.sleep(17)
        return now()

    def await_clean(self, machine: int) -> None:
        until("nothing is left mounted", lambda: not self.site.mounts(machine))
        until("no process is in state D", lambda: not self.site.stuck_processes(machine))
