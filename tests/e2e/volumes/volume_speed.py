"""Measures volumes beside a plain directory. It needs root, PostgreSQL, and 40 GB of space for `large`."""

import argparse
import os
import re
import shlex
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from quorate_harness import ROOT, form_cluster, free_port, report, run, until
from volume_site import FILE_SERVER, HOST, HTTP, NAME, Site, ip_of, isolate, machines

sys.path.append(str(ROOT / "tests/bench"))

from delayed_disk import delayed_disk
from slow_disk import calibrated_proxy, node_behind

IDLE = ["sleep", "infinity"]
ROUNDS = 3
MB = 1_000_000


@contextmanager
def postgres(directory: Path) -> Iterator[Callable[..., str]]:
    """Runs a server in a new directory. Yields a function that runs `pgbench`, and returns its output."""
    tools = max(Path("/usr/lib/postgresql").glob("*/bin"))
    port = free_port()

    def call(tool: str, *arguments: object) -> str:
        return run(tools / tool, *arguments, user="postgres", cwd="/")

    def bench(*options: object) -> str:
        return call("pgbench", "-h", "/tmp", "-p", port, *options, "postgres")

    run("install", "-d", "-m", "700", "-o", "postgres", directory)
    call("initdb", "-A", "trust", directory)
    call("pg_ctl", "-D", directory, "-l", directory / "log", "-o", f"-p {port} -k /tmp -h ''", "start")
    try:
        yield bench
    finally:
        call("pg_ctl", "-D", directory, "stop")


def compare(name: str, plain: Path, volume: Path, *options: object) -> None:
    def rate(bench: Callable[..., str]) -> float:
        return float(re.findall(r"tps = ([\d.]+)", bench(*options, "-T", 4))[0])

    with postgres(plain) as alone, postgres(volume) as replicated:
        for bench in (alone, replicated):
            bench("-i", "-s", 8, "-q")
        rounds = [(rate(alone), rate(replicated)) for _ in range(ROUNDS)]

    for system, values in zip(("plain disk", "volume"), zip(*rounds, strict=True), strict=True):
        report(name, system, statistics.median(values), "commits/s")
    report(f"{name}: share of the plain rate", "volume", statistics.median(b / a for a, b in rounds), "")


def commits(binary: Path) -> None:
    with machines("commits") as lan:
        site = Site(lan, binary)
        site.deploy('user = "postgres"', program=IDLE, volume="copies = 3")
        home = site.mount_point(site.settled())
        for clients in (1, 8):
            compare(f"pgbench -c {clients}", lan.home / f"pg{clients}", home / f"pg{clients}", "-c", clients)


def slow_disks(binary: Path) -> None:
    """Each of two nodes has its own disk with 2 ms per fsync, and the round trip takes 0.5 ms."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        home.chmod(0o755)
        disks = [stack.enter_context(delayed_disk(home / name, 0.002)) for name in "abc"]
        proxy = calibrated_proxy(0.0005)
        nodes = [stack.enter_context(node_behind(proxy, binary, disk / "node")).start() for disk in disks[:2]]
        for node in nodes:
            node.data.chmod(0o711)
        form_cluster(nodes)
        volume = 'volume.data = { path = "data", keep = "0s" }'
        nodes[0].run("app", "apply", "-", input=f'name = "{NAME}"\nrun = {IDLE}\nuser = "postgres"\n{volume}')
        until("it is ready", lambda: nodes[0].succeeds("app", "exec", NAME, "--", "true"))
        [mounted] = home.glob(f"*/node/apps/{NAME}/files/data")
        compare("pgbench -c 1 on slow disks", disks[2] / "pg", mounted / "pg", "-c", 1)
        nodes[0].run("app", "stop", NAME)


def reads(binary: Path) -> None:
    with machines("reads") as lan:
        site = Site(lan, binary)
        plain = ["sh", "-c", f"QUORATE_VOLUME_DATA={lan.home} exec {shlex.join(FILE_SERVER)}"]
        for system, program, lines in (
            ("plain disk", plain, []),
            ("volume", FILE_SERVER, ['volume.data.path = "data"']),
        ):
            site.apply(program, [HTTP, *lines])
            until("it is deployed", lambda: all(it["current"] for it in site.status(1)["instances"]))
            primary = site.settled()
            site.digests(primary)
            site.ask(primary, "PUT", "/page", bytes(1000))
            took = []
            with closing(HTTPConnection(ip_of(primary))) as connection:
                for _ in range(5000):
                    start = time.perf_counter()
                    connection.request("GET", "/page", headers={"Host": HOST})
                    connection.getresponse().read()
                    took.append(time.perf_counter() - start)
            report("GET through the ingress", system, statistics.median(took) * 1000, "ms")


def upload(binary: Path) -> None:
    with machines("upload") as lan:
        site = Site(lan, binary)
        site.deploy(volume="copies = 3")
        primary = site.settled()
        site.digests(primary)
        uploader = threading.Thread(target=site.ask, args=[primary, "PUT", "/large", os.urandom(1000 * MB)])
        begun = time.monotonic()
        uploader.start()
        took: list[float] = []
        while uploader.is_alive():
            start = time.monotonic()
            site.ask(primary, "PUT", f"/{len(took)}", b"small")
            took.append(time.monotonic() - start)
        report("upload of 1 GB", "volume", time.monotonic() - begun, "s")
        report("slowest write beside it", "volume", max(took), "s")


def process_figure(process: int, file: str, field: str) -> int:
    lines = Path(f"/proc/{process}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field))


def large(binary: Path) -> None:
    def fail_over(system: str) -> None:
        took = []
        for _ in range(ROUNDS):
            primary = site.settled(timeout_s=600)
            site.kill(primary)
            start = time.monotonic()
            site.await_takeover(primary)
            took.append(time.monotonic() - start)
            site.start(primary)
        report("failover", system, statistics.median(took), "s")

    def fill(name: str, files: int) -> None:
        directory = site.mount_point(primary) / name
        directory.mkdir()
        for number in range(files):
            (directory / str(number)).write_bytes(os.urandom(100_000))
        run("sync", "--file-system", directory)

    with machines("large") as lan:
        # The disk is sparse, so that the volume can have 1 TB.
        for machine in lan.machines:
            (lan.home / f"n{machine}").mkdir()
            run("mkfs.ext4", "-q", "-E", "lazy_journal_init=1", "-T", "largefile4", lan.home / f"{machine}.disk", "1T")
            run("mount", "-o", "loop,noinit_itable", lan.home / f"{machine}.disk", lan.home / f"n{machine}")
        site = Site(lan, binary)
        site.deploy(program=IDLE)
        fail_over("empty")
        primary = site.settled()
        for directory in range(100):
            fill(str(directory), 1000)
        for machine in lan.machines:
            peak = process_figure(site.node_process(machine), "status", "VmHWM") / 1000
            report("peak memory of the node", "primary" if machine == primary else "replica", peak, "MB")
        fail_over("10 GB in 100,000 files")

        primary = site.settled(timeout_s=600)
        standby = site.other_than(primary)
        site.kill(standby)
        fill("changed", 1000)
        before = lan.bytes_over_cable(standby)
        site.start(standby)
        site.settled()
        report("after 100 MB of changes", "received", (lan.bytes_over_cable(standby) - before) / MB, "MB")
        report("after 100 MB of changes", "read", process_figure(site.node_process(standby), "io", "rchar") / MB, "MB")


def main() -> None:
    cases = {it.__name__: it for it in (commits, slow_disks, reads, upload, large)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("cases", nargs="+", choices=cases)
    options = parser.parse_args()
    isolate()
    for name in options.cases:
        cases[name](options.binary.resolve())


if __name__ == "__main__":
    main()
