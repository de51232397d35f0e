"""Measures what it costs that every reply of a stack waits for the replicas. It needs root, and takes a few minutes.

    PYTHONPATH=tests/harness reply_cost.py BINARY

It prints the stack's pages as a share of those under plain Compose, and how much longer its pages and small writes take
beside a large upload, also with each machine's link limited to 50 Mbit/s. It fails if the share is below 0.9, or if the
99th percentile beside the upload is over 300 ms above the median without it. Use an optimised build on an idle machine.
"""

import argparse
import os
import random
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from quorate_harness import Failure, run
from run_stacks import IMAGES, LEAST_RATIOS, ROUNDS, Client, copy_project, rate, say
from stack_images import build
from stack_programs import STACKS
from stack_site import HOST, StackSite, lan, prepare, request

NAME = "gallery"
MAX_ADDED_MS = 300
SLOW_LINK = "50mbit"
# The program receives a whole upload, and then writes it in one call.
UPLOAD_BYTES = 20_000_000
ALONE_S = 6
MEAN_PAUSE_S = 0.05


def compare_pages(site: StackSite, ours: Client) -> list[str]:
    directory = copy_project(site, NAME, "plain")
    site.compose(1, directory, "up", "--detach")
    plain = Client(NAME, STACKS[NAME].port)
    plain.stack.prepare()
    # In turns, since the machine's speed varies.
    rounds = [[rate(it.read) for it in (ours, plain)] for _ in range(ROUNDS)]
    site.compose(1, directory, "down")

    as_stack, as_plain = map(statistics.median, zip(*rounds, strict=True))
    ratio = as_stack / as_plain
    say(f"pages: {as_stack:.1f}/s, {as_plain:.1f}/s under plain Compose: {ratio:.2f}")
    return [f"the stack serves {ratio:.2f} of the pages"] if ratio < LEAST_RATIOS["reads"] else []


def latencies_ms(client: Client, seconds: float) -> dict[str, list[float]]:
    """Reads and writes at the same time, and returns how long each request has taken."""
    end = time.monotonic() + seconds

    def repeat(action: Callable[[], None]) -> list[float]:
        taken = []
        while (began := time.monotonic()) < end:
            action()
            taken.append((time.monotonic() - began) * 1000)
            time.sleep(random.uniform(0, 2 * MEAN_PAUSE_S))
        return taken

    with ThreadPoolExecutor(2) as pool:
        return dict(zip(["pages", "small writes"], pool.map(repeat, [client.read, client.write]), strict=True))


@contextmanager
def uploading(machine: int) -> Iterator[None]:
    is_over = threading.Event()
    body = os.urandom(UPLOAD_BYTES)

    def repeat() -> float:
        began = time.monotonic()
        sent = 0
        while not is_over.is_set():
            status, answer = request(machine, "POST", "/pictures/0", body, {})
            if status != 201:
                raise Failure(f"an upload has got status {status}: {answer[:300]!r}")
            sent += len(body)
        return sent / (time.monotonic() - began)

    with ThreadPoolExecutor(1) as pool:
        uploads = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
    say(f"  the upload: {uploads.result() / 1e6:.1f} MB/s")


def compare_latencies(client: Client, link: str, seconds: float) -> list[str]:
    say(f"{link}:")
    alone = latencies_ms(client, ALONE_S)
    with uploading(client.machine):
        beside = latencies_ms(client, seconds)

    misses = []
    for kind, taken in beside.items():
        usual = statistics.median(alone[kind])
        added = statistics.quantiles(taken, n=100, method="inclusive")[-1] - usual
        say(
            f"  {kind}: {usual:.0f} ms alone; beside it, 99 % of {len(taken)} take at most {added:.0f} ms longer"
            f" (median {statistics.median(taken) - usual:.0f} ms, worst {max(taken) - usual:.0f} ms)"
        )
        if added > MAX_ADDED_MS:
            misses.append(f"{link}, {kind} take {added:.0f} ms longer beside an upload")
    return misses


def limit_links(site: StackSite) -> None:
    """Limits what each machine sends, so the primary's link carries the data for both replicas."""
    shaper = ["tbf", "rate", SLOW_LINK, "burst", "32kb", "latency", "20ms"]
    for machine in site.lan.machines:
        with site.lan.inside(machine):
            run("tc", "qdisc", "add", "dev", "eth0", "root", *shaper)


def measure(site: StackSite, seconds: float) -> list[str]:
    for archive in build(NAME, IMAGES):
        site.load_image(1, archive)
    site.must(1, "deploy", "--host", HOST, cwd=copy_project(site, NAME, NAME))
    client = Client(NAME)
    client.machine = site.primary(NAME)
    client.stack.prepare()

    misses = compare_pages(site, client)
    misses += compare_latencies(client, "without a limit", seconds)
    limit_links(site)
    return misses + compare_latencies(client, "at 50 Mbit/s", 2 * seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--seconds", type=float, default=30, help="of uploads; twice as long on the slow link")
    options = parser.parse_args()
    # The packages cannot be downloaded from the namespaces.
    build(NAME, IMAGES)
    prepare()
    with lan("stacks-reply-cost") as machines:
        site = StackSite(machines, options.binary.resolve(), "docker")
        try:
            misses = measure(site, options.seconds)
        finally:
            site.close()
    if misses:
        sys.exit("\n".join(misses))


if __name__ == "__main__":
    main()
