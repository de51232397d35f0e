"""Counts the flushes that a stack's page and its write cause, as commits of its volume's journal. It needs root.

    PYTHONPATH=tests/harness flush_count.py BINARY

There is one client, so no two requests share a commit. What the stack commits while it is idle is subtracted.
A write to WordPress or Gitea is two HTTP requests.
"""

import argparse
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from quorate_harness import report
from run_stacks import IMAGES, Client, copy_project
from stack_images import build
from stack_programs import STACKS
from stack_site import HOST, StackSite, lan, prepare

REPEATS = 15
IDLE_S = 5
# Time for the work that follows a reply, such as a queued job.
PAUSE_S = 0.3


def journal_of(site: StackSite, machine: int) -> Path:
    """Returns the kernel's statistics of the journal of the volume that a machine has mounted."""
    files = Path("/sys/block").glob("loop*/loop/backing_file")
    [device] = [it.parents[1].name for it in files if f"{site.data(machine)}/apps/" in it.read_text()]
    return Path(f"/proc/fs/jbd2/{device}-8/info")


def commits(journal: Path) -> int:
    return int(journal.read_text().split()[0])


def count(journal: Path, action: Callable[[], None], idle_rate: float) -> tuple[float, float]:
    """Returns the mean number of an action's commits until it returns, and with those that follow it."""
    awaited = 0.0
    first, began = commits(journal), time.monotonic()
    for _ in range(REPEATS):
        before, asked = commits(journal), time.monotonic()
        action()
        awaited += commits(journal) - before - idle_rate * (time.monotonic() - asked)
        time.sleep(PAUSE_S)

    total = commits(journal) - first - idle_rate * (time.monotonic() - began)
    return awaited / REPEATS, total / REPEATS


def measure(site: StackSite, name: str) -> None:
    for archive in build(name, IMAGES):
        site.load_image(1, archive)
    site.must(1, "deploy", "compose.yaml", "--host", HOST, cwd=copy_project(site, name, name))
    client = Client(name)
    client.machine = site.primary(name)
    client.stack.prepare()
    journal = journal_of(site, client.machine)

    # The first write creates directories and caches.
    client.write()
    time.sleep(IDLE_S)
    before = commits(journal)
    time.sleep(IDLE_S)
    idle_rate = (commits(journal) - before) / IDLE_S
    report("idle", name, idle_rate, "commits/s")

    for kind, action in [("a page", client.read), ("a write", client.write)]:
        awaited, total = count(journal, action, idle_rate)
        report(f"{kind}, until its reply", name, awaited, "commits")
        report(f"{kind}, in all", name, total, "commits")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--stacks", nargs="+", choices=STACKS, default=list(STACKS))
    options = parser.parse_args()
    binary = options.binary.resolve()

    # The packages cannot be downloaded from the namespaces.
    for name in options.stacks:
        build(name, IMAGES)
    prepare()
    for name in options.stacks:
        with lan(f"flushes-{name}") as machines, closing(StackSite(machines, binary, "docker")) as site:
            measure(site, name)


if __name__ == "__main__":
    main()
