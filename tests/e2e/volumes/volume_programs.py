"""Kills the machine of a real program during writes through the ingress, and checks each acknowledged write.

The control runs the program without Quorate in a plain directory, and kills it with SIGKILL. A volume must do no worse.
It needs root, and Debian's postgresql, mariadb-server, redis-server, slapd, ldap-utils, dovecot-imapd, git, prometheus,
libh2-java and default-jre-headless. All users must be able to execute the binary.

PYTHONPATH=tests/harness python3 tests/e2e/volumes/volume_programs.py BINARY postgres redis
"""

import argparse
import itertools
import random
import shutil
import sqlite3
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from quorate_harness import Failure, retry, until
from quorate_harness.machines import Lan
from volume_servers import CLIENT_ERRORS, SERVERS, Address, Server
from volume_site import NAME, PORT, Site, ip_of, isolate, machines

WRITERS = 3
# What each writer must have had acknowledged before a kill.
LEAST_WRITES = 3


class Host(ABC):
    """Where a server runs."""

    @abstractmethod
    def address(self, writer: int) -> Address: ...

    @abstractmethod
    def location(self) -> tuple[Address, Path]:
        """Returns an address that works while a machine is down, and the server's directory."""

    @abstractmethod
    def kill(self) -> None: ...

    @abstractmethod
    def recover(self) -> None:
        """Makes the server run again, or waits for that."""

    @abstractmethod
    def heal(self) -> None:
        """Prepares for the next kill."""


class Replicated(Host):
    def __init__(self, lan: Lan, server: Server, binary: Path) -> None:
        self.site = Site(lan, binary)
        self.port = server.ingress_port
        self.dead: int | None = None
        user = [f'user = "{server.user}"'] if server.user else []
        self.site.deploy(server.ingress, *user, program=["sh", "-ec", server.script()])
        self.primary = self.site.settled(timeout_s=180)

    def address(self, writer: int) -> Address:
        # One writer uses the primary's own ingress, and the others are forwarded to it.
        return ip_of(self.site.other_than(writer)), self.port

    def location(self) -> tuple[Address, Path]:
        return (ip_of(self.primary), self.port), self.site.mount_point(self.primary)

    def kill(self) -> None:
        self.dead = self.primary
        self.site.kill(self.dead)

    def recover(self) -> None:
        self.primary = self.site.await_takeover(self.primary)

    def heal(self) -> None:
        if dead := self.dead:
            self.site.start(dead)
            until("nothing is left mounted", lambda: not self.site.mounts(dead))
            until("no process is in state D", lambda: not self.site.stuck_processes(dead))
        self.primary = self.site.settled()


class Plain(Host):
    def __init__(self, lan: Lan, server: Server) -> None:
        self.lan = lan
        self.directory = lan.home / "plain"
        self.directory.mkdir()
        lan.home.chmod(0o755)
        user = server.user or "root"
        shutil.chown(self.directory, user)
        self.command = ["setpriv", "--reuid", user, "--regid", user, "--clear-groups", "env"]
        self.command += [f"QUORATE_VOLUME_DATA={self.directory}", "sh", "-ec", server.script()]
        self.recover()

    def address(self, writer: int) -> Address:
        return ip_of(1), PORT

    def location(self) -> tuple[Address, Path]:
        return self.address(0), self.directory

    def kill(self) -> None:
        self.lan.kill(1)
        self.process.wait()

    def recover(self) -> None:
        self.process = self.lan.start(1, "program", self.command)

    def heal(self) -> None:
        pass


class Writers:
    """Adds numbers in the background, and remembers those that were acknowledged."""

    def __init__(self, server: Server, host: Host) -> None:
        self.server = server
        self.host = host
        self.acknowledged: set[int] = set()
        self.counter = itertools.count()
        self.counts = [0] * WRITERS
        self.errors = [""] * WRITERS
        self.stopped = threading.Event()

    def write(self, writer: int) -> None:
        while not self.stopped.is_set():
            try:
                with self.server.session(self.host.address(writer), writer) as add:
                    while not self.stopped.is_set():
                        number = next(self.counter)
                        add(number)
                        self.acknowledged.add(number)
                        self.counts[writer] += 1
            except CLIENT_ERRORS as error:
                self.errors[writer] = str(error)[-500:]
                self.stopped.wait(0.3)

    @contextmanager
    def running(self) -> Iterator[None]:
        self.stopped.clear()
        threads = [threading.Thread(target=self.write, args=(it,)) for it in range(WRITERS)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.stopped.set()
            for thread in threads:
                thread.join()

    def await_progress(self) -> None:
        goals = [count + LEAST_WRITES for count in self.counts]
        try:
            until("every writer makes progress", lambda: all(map(int.__ge__, self.counts, goals)))
        except Failure as failure:
            raise Failure(f"{failure}; their last errors: {self.errors}") from failure


class Campaign:
    def __init__(self, name: str, server: Server, host: Host) -> None:
        self.name = name
        self.server = server
        self.host = host
        self.writers = Writers(server, host)
        self.kills = 0
        self.lost: set[int] = set()
        self.traces: Counter[str] = Counter()
        self.longest_outage_s = 0.0

    def run(self, kills: int) -> None:
        retry(lambda: self.server.prepare(self.host.location()[0]), tolerate=CLIENT_ERRORS)
        while self.kills < kills:
            self.kill_and_check()
        # The last survivor has to accept writes too.
        with self.writers.running():
            self.host.heal()
            self.writers.await_progress()

    def kill_and_check(self) -> None:
        with self.writers.running():
            # The machine that was killed last catches up under load.
            self.host.heal()
            self.writers.await_progress()
            time.sleep(random.uniform(0.2, 1.5))
            self.host.kill()
            killed_at = time.monotonic()
            self.writers.stopped.set()
            self.kills += 1
            self.host.recover()
            address, directory = self.host.location()
            found = retry(lambda: self.server.numbers(address), tolerate=CLIENT_ERRORS)
            self.longest_outage_s = max(self.longest_outage_s, time.monotonic() - killed_at)
        if self.writers.acknowledged - found - self.lost:
            # The new server may have acknowledged a request that the ingress had held.
            found = retry(lambda: self.server.numbers(address), tolerate=CLIENT_ERRORS)
        if lost := self.writers.acknowledged - found - self.lost:
            print(f"{self.name}: kill {self.kills} lost {len(lost)}: {sorted(lost)[:20]}", file=sys.stderr)
            self.lost |= lost
            self.traces["loss"] += 1
        self.traces.update(self.server.verify(address, directory))

    def __str__(self) -> str:
        counts = f"{self.kills} kills, {len(self.writers.acknowledged)} acknowledged writes, {len(self.lost)} lost"
        traces = "".join(f", {trace} after {count} kills" for trace, count in self.traces.items())
        return f"{self.name}: {counts}{traces}, read back within {self.longest_outage_s:.0f} s"


def try_program(program: str, binary: Path, kills: int, is_control: bool) -> bool:
    """Prints the outcome, and returns whether all acknowledged writes have survived."""
    name = f"{program}-control" if is_control else program
    with machines(name) as lan:
        server = SERVERS[program](lan.home)
        host = Plain(lan, server) if is_control else Replicated(lan, server, binary)
        campaign = Campaign(name, server, host)
        try:
            campaign.run(kills)
        except (*CLIENT_ERRORS, sqlite3.Error) as error:
            print(f"{campaign}, FAILED: {error}", flush=True)
            return False
        finally:
            if isinstance(host, Replicated):
                logs = host.site.attempt(host.site.other_than(host.dead or 1), "app", "logs", NAME)
                (lan.home / "program.log").write_bytes(logs.stdout + logs.stderr)
        print(campaign, flush=True)
        return not campaign.lost


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("programs", nargs="+", choices=SERVERS, metavar="program", help=", ".join(SERVERS))
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--control", action="store_true", help="use a plain directory, and no Quorate")
    options = parser.parse_args()
    isolate()
    results = [try_program(it, options.binary.resolve(), options.kills, options.control) for it in options.programs]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
