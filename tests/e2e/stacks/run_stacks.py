"""Runs real stacks under load through the ingress, kills their machines, and compares them with plain Compose.

After the kills, every acknowledged write must be there, and every file to which a row refers must be intact. With
`--measure`, a failover may take the lease, the stack's own start after a crash, and 3 s; and the stack must serve half
the writes and 0.9 of the reads that it serves under plain Compose. The logs are left in
`target/machines/logs/stacks-*`.
"""

import argparse
import itertools
import random
import shutil
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from http.client import HTTPException
from pathlib import Path

from quorate_harness import TARGET, Failure, until
from stack_images import build
from stack_programs import STACKS, Stack
from stack_site import HOST, StackSite, lan, prepare, request

ERRORS = (Failure, OSError, HTTPException)
IMAGES = TARGET / "stack-images"
LEASE_S = 3
ALLOWANCE_S = 3
LEAST_RATIOS = {"writes": 0.5, "reads": 0.9}
CLIENTS = 4
WRITERS = 2
ROUNDS = 3
ROUND_S = 6
CRASHES = 3


def say(text: str) -> None:
    print(text, flush=True)


class Client:
    """Uses a stack's program at a machine and port that can be changed, and remembers its acknowledged writes."""

    def __init__(self, name: str, port: int = 80) -> None:
        self.machine = 1
        self.port = port
        self.stack: Stack = STACKS[name](self._request)
        self.acknowledged: set[int] = set()
        self._numbers = itertools.count(1)

    def _request(self, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, bytes]:
        return request(self.machine, method, path, body, headers, self.port)

    def write(self) -> None:
        number = next(self._numbers)
        self.stack.write(number)
        self.acknowledged.add(number)

    def read(self) -> None:
        self.stack.read(0)

    def seconds_until_served(self, since: float) -> float:
        def is_served() -> bool:
            self.read()
            return True

        until("the stack serves", is_served, 180, interval_s=0.05, tolerate=ERRORS)
        return time.monotonic() - since

    @contextmanager
    def load(self) -> Iterator[None]:
        """Writes during a `with` block, which begins once some writes were acknowledged."""
        is_over = threading.Event()

        def repeat() -> None:
            while not is_over.is_set():
                try:
                    self.write()
                except ERRORS:
                    is_over.wait(0.5)

        before = len(self.acknowledged)
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(repeat) for _ in range(WRITERS)]
            try:
                until("writes are acknowledged", lambda: len(self.acknowledged) > before + 2 * WRITERS)
                time.sleep(random.uniform(0, 1))
                yield
            finally:
                is_over.set()
        for writer in writers:
            writer.result()


def rate(action: Callable[[], None]) -> float:
    """Returns how many times a second `CLIENTS` threads perform an action."""
    began = time.monotonic()

    def repeat(_: int) -> int:
        count = 0
        while time.monotonic() < began + ROUND_S:
            action()
            count += 1
        return count

    with ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(repeat, range(CLIENTS))) / (time.monotonic() - began)


def copy_project(site: StackSite, name: str, to: str) -> Path:
    return Path(shutil.copytree(STACKS[name].directory, site.lan.home / to))


def compare_speed(site: StackSite, name: str, ours: Client, plain: Client) -> list[str]:
    ours.machine = site.primary(name)
    misses = []
    for kind, method in [("reads", Client.read), ("writes", Client.write)]:
        # In turns, since the machine's speed varies, and the data grows.
        rounds = [[rate(partial(method, it)) for it in (ours, plain)] for _ in range(ROUNDS)]
        as_stack, as_plain = map(statistics.median, zip(*rounds, strict=True))
        ratio = as_stack / as_plain
        say(f"{name}: {as_stack:.1f} {kind}/s, {as_plain:.1f} under plain Compose: {ratio:.2f}")
        if ratio < LEAST_RATIOS[kind]:
            misses.append(f"{name} serves {ratio:.2f} of the {kind}")
    return misses


def own_start_s(site: StackSite, directory: Path, plain: Client) -> float:
    """Returns the time that plain Compose takes to serve again after all containers were killed under load."""
    times = []
    for _ in range(CRASHES):
        with plain.load():
            site.compose(1, directory, "kill")
        began = time.monotonic()
        site.compose(1, directory, "up", "--detach")
        times.append(plain.seconds_until_served(began))
    return statistics.median(times)


def fail_over(site: StackSite, name: str, client: Client) -> float:
    """Kills the primary's machine under load, and returns the time until a page is served again."""
    primary = site.primary(name)
    client.machine = site.other_than(primary)
    with client.load():
        began = time.monotonic()
        site.kill(primary)
    seconds = client.seconds_until_served(began)
    site.start(primary)
    return seconds


def run_stack(site: StackSite, name: str, kills: int, measures: bool) -> list[str]:
    """Returns the figures that were missed."""
    for archive in build(name, IMAGES):
        site.load_image(1, archive)
    directory = copy_project(site, name, name)
    (directory / "lease.yaml").write_text(f"x-quorate: {{ttl: {LEASE_S}s}}\n")
    say(site.must(1, "deploy", "compose.yaml", "lease.yaml", "--host", HOST, cwd=directory))
    client = Client(name)
    client.stack.prepare()
    misses = []
    limit_s = None
    if measures:
        directory = copy_project(site, name, f"plain-{name}")
        site.compose(1, directory, "up", "--detach")
        plain = Client(name, STACKS[name].port)
        plain.stack.prepare()
        misses += compare_speed(site, name, client, plain)
        start_s = own_start_s(site, directory, plain)
        site.compose(1, directory, "down")
        say(f"{name}: its own start after a crash takes {start_s:.1f} s")
        limit_s = LEASE_S + start_s + ALLOWANCE_S
    times = []
    for kill in range(1, kills + 1):
        times.append(fail_over(site, name, client))
        say(f"{name}: kill {kill}: served after {times[-1]:.1f} s, {len(client.acknowledged)} writes so far")
    # A write that one failover has lost stays lost, since none is repeated.
    site.primary(name)
    client.stack.verify(client.acknowledged)
    say(f"{name}: all {len(client.acknowledged)} acknowledged writes are there after {kills} kills")
    if times:
        say(f"{name}: a failover takes {statistics.median(times):.1f} s, at most {max(times):.1f} s")
    if limit_s and max(times, default=0) > limit_s:
        misses.append(f"a failover of {name} has taken {max(times):.1f} s, more than {limit_s:.1f} s")
    return misses


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--stacks", nargs="+", choices=STACKS, default=list(STACKS))
    parser.add_argument("--engine", choices=["docker", "podman"], default="docker")
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--measure", action="store_true", help="needs an optimised build and an idle machine")
    options = parser.parse_args()
    # The packages cannot be downloaded from the namespaces.
    for name in options.stacks:
        build(name, IMAGES)
    prepare()
    misses = []
    for name in options.stacks:
        with lan(f"stacks-{name}-{options.engine}") as machines:
            site = StackSite(machines, options.binary.resolve(), options.engine)
            try:
                misses += run_stack(site, name, options.kills, options.measure)
            finally:
                site.close()
    if misses:
        sys.exit("\n".join(misses))


if __name__ == "__main__":
    main()
