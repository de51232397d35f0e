"""Simulated machines on a switch, and their faults. Each machine is a network namespace, which requires root.

The namespaces are anonymous, and have no route to the outside. All machines share one disk and one clock.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import datetime
from pathlib import Path

from .cgroups import new_cgroup, remove_cgroup
from .namespaces import in_network, new_network
from .paths import TARGET
from .process import must, run
from .waiting import Failure, until

# Avoid the system's temporary directory, which may be in memory, where fsync is free.
FOLDER = TARGET / "machines"
# The virtual IP.
ADDRESS = "10.77.0.100"
SWITCH, CLIENT = 0, 254
NOBODY = "02:00:00:00:00:00"
ENDINGS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def prepare() -> None:
    """Requires root, and makes termination signals clean up like Ctrl-C."""
    if os.geteuid() != 0:
        sys.exit("only root may make network namespaces")
    for ending in ENDINGS:
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    FOLDER.mkdir(parents=True, exist_ok=True)


def ip_of(machine: int) -> str:
    return f"10.77.0.{machine}"


class Lan:
    """Machines 1, 2, … and `CLIENT`, each with a cable to `SWITCH`. `lan` makes one."""

    def __init__(self, count: int, home: Path) -> None:
        self.machines = range(1, count + 1)
        self.home = home
        self._networks: dict[int, int] = {}
        self._children: list[subprocess.Popen[bytes]] = []
        self._monitors: set[int] = set()
        self._cgroups: list[Path] = []

    def build(self) -> None:
        for machine in (SWITCH, CLIENT, *self.machines):
            self._networks[machine] = new_network()

        self.ip(SWITCH, "link add br0 type bridge", "link set br0 up")
        for machine in (CLIENT, *self.machines):
            network = f"/proc/{os.getpid()}/fd/{self._networks[machine]}"
            self.ip(SWITCH, f"link add v{machine} type veth peer name eth0 netns {network}")
            self.ip(SWITCH, f"link set v{machine} master br0 up")
            self.ip(machine, f"address add {ip_of(machine)}/24 dev eth0", "link set lo up", "link set eth0 up")

        for machine in self.machines:
            self._monitors.add(self.start(machine, "addresses", ["ip", "-ts", "monitor", "address"]).pid)

    def inside(self, machine: int) -> AbstractContextManager[None]:
        """Enters a machine's network namespace for the sockets, threads and processes that this thread creates."""
        return in_network(self._networks[machine])

    def ip(self, machine: int, *commands: str) -> None:
        with self.inside(machine):
            for command in commands:
                must("ip", *command.split())

    def log(self, machine: int, name: str) -> Path:
        return self.home / f"{name}-{machine}.log"

    def start(self, machine: int, name: str, words: Sequence[str | Path]) -> subprocess.Popen[bytes]:
        """Starts a background process on a machine, with its output redirected to a log."""
        with self.inside(machine), self.log(machine, name).open("ab") as log:
            child = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
            self._children.append(child)
        return child

    def new_cgroup(self) -> Path:
        """Returns an empty cgroup, which `close` removes."""
        self._cgroups.append(new_cgroup())
        return self._cgroups[-1]

    def processes(self, machine: int) -> set[int]:
        """Returns the pids of all processes on a machine, except this process and the address monitor."""
        network, found = os.fstat(self._networks[machine]), set()
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                if os.path.samestat(os.stat(f"/proc/{name}/ns/net"), network):
                    found.add(int(name))
        return found - self._monitors - {os.getpid()}

    def _signal(self, machine: int, number: signal.Signals) -> None:
        signalled: set[int] = set()
        # Repeat to catch processes that were started in the meantime.
        for _ in range(100):
            new = self.processes(machine) - signalled
            if not new:
                return
            for process in new:
                with suppress(ProcessLookupError):
                    os.kill(process, number)
            signalled |= new

    def pause(self, machine: int) -> None:
        self._signal(machine, signal.SIGSTOP)

    def resume(self, machine: int) -> None:
        self._signal(machine, signal.SIGCONT)

    def kill(self, machine: int) -> None:
        # Suspend all processes first, so that none observes another's death.
        self.pause(machine)
        self._signal(machine, signal.SIGKILL)
        until(f"the processes of machine {machine} end", lambda: not self.processes(machine), interval_s=0.005)

    def reset_network(self, machine: int) -> None:
        """Removes a container engine's rules and bridges, as a reboot would. They lead to containers that are gone."""
        with self.inside(machine):
            run("iptables-restore", input="*nat\nCOMMIT\n*filter\nCOMMIT\n")
            for bridge in json.loads(run("ip", "-json", "link", "show", "type", "bridge")):
                run("ip", "link", "delete", bridge["ifname"])

    def pull_cable(self, machine: int) -> None:
        """Disconnects a machine at the switch. Its link stays up, so it is not notified."""
        self.ip(SWITCH, f"link set v{machine} nomaster")

    def plug_cable(self, machine: int) -> None:
        self.ip(SWITCH, f"link set v{machine} master br0")

    def _pairs(self, machine: int) -> list[tuple[int, int]]:
        others = [other for other in self.machines if other != machine]
        return [(machine, other) for other in others] + [(other, machine) for other in others]

    def split(self, machine: int) -> None:
        """Partitions a machine from the other machines, but not from the client."""
        for sender, receiver in self._pairs(machine):
            self.ip(sender, f"neighbour replace {ip_of(receiver)} lladdr {NOBODY} nud permanent dev eth0")

    def heal(self, machine: int) -> None:
        for sender, receiver in self._pairs(machine):
            self.ip(sender, f"neighbour del {ip_of(receiver)} dev eth0")

    def bytes_over_cable(self, machine: int) -> int:
        """Returns a machine's network traffic in both directions, including headers."""
        with self.inside(machine):
            lines = Path("/proc/thread-self/net/dev").read_text().splitlines()
        counters = next(line for line in lines if "eth0:" in line).split(":")[1].split()
        return int(counters[0]) + int(counters[8])

    def _address_changes(self) -> list[tuple[float, int, bool]]:
        """Returns each addition and removal of `ADDRESS` that the monitors logged, with time and machine."""
        return sorted(
            (datetime.fromisoformat(line[1 : line.index("]")]).timestamp(), machine, "Deleted" not in line)
            for machine in self.machines
            for line in self.log(machine, "addresses").read_text().splitlines()
            if f" {ADDRESS}/" in line
        )

    def last_with_address(self) -> int:
        got = [machine for _, machine, has in self._address_changes() if has]
        if not got:
            raise Failure("no machine has had the address")
        return got[-1]

    def seconds_with_two_holders(self) -> float:
        """Returns the total seconds during which more than one machine had `ADDRESS`."""
        # Fail if the monitors recorded no event, because the result would be meaningless.
        self.last_with_address()
        holders: set[int] = set()
        total = before = 0.0
        for at, machine, has in [*self._address_changes(), (time.time(), SWITCH, False)]:
            if len(holders) > 1:
                total += at - before
            holders = holders | {machine} if has else holders - {machine}
            before = at
        return total

    def close(self) -> None:
        self._monitors.clear()
        for machine in self._networks:
            self.kill(machine)
        for child in self._children:
            child.wait(10)
        for network in self._networks.values():
            os.close(network)
        for cgroup in self._cgroups:
            remove_cgroup(cgroup)


@contextmanager
def lan(name: str, count: int = 3) -> Iterator[Lan]:
    """A `Lan` in which this thread is the client. Afterwards only its logs are left, in `FOLDER/logs/NAME`."""
    made = Lan(count, Path(tempfile.mkdtemp(prefix="", dir=FOLDER)))
    try:
        made.build()
        with made.inside(CLIENT):
            yield made
    finally:
        handlers = {ending: signal.signal(ending, signal.SIG_IGN) for ending in ENDINGS}
        made.close()
        logs = FOLDER / "logs" / name
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        for log in made.home.glob("*.log"):
            log.rename(logs / log.name)
        shutil.rmtree(made.home)
        for ending, handler in handlers.items():
            signal.signal(ending, handler)
