#!/usr/bin/env python3
"""Three Quorate nodes beside three etcd 3.5 nodes, with members that are far apart, paused or short of processor time.

    cargo xtask python tests/bench/compare/slow_members.py QUORATE ETCD [CASE...] [--seconds N] [--failovers N]

A CASE is `rtt:MS`, a round trip that a proxy adds to every peer connection; `pause:MS`, for which one member after
another is stopped, once a second; or `busy:N`, a number of processes that spin. Both systems have their default settings.

One client writes through a follower, over etcd's JSON gateway. Elections are counted while the timing adapts, and
then during the measurement. Finally the leader is killed, and the time until a write succeeds is the failover time.
"""

import argparse
import http.client
import json
import signal
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from quorate_harness import Node, Process, Proxy, form_cluster, free_port, record, require, until

CASES = ("rtt:1", "rtt:50", "rtt:200", "rtt:500", "pause:450", "pause:900", "busy:20")
ADAPT_S = 6
REQUEST_TIMEOUT_S = 8
PUT = {"key": "aw==", "value": "dg=="}
ERRORS = (OSError, http.client.HTTPException)


@dataclass
class Member:
    process: Process
    start: Callable[[], object]
    client_port: int

    def call(self, path: str, body: dict[str, str], timeout_s: float = REQUEST_TIMEOUT_S) -> Any:
        with closing(http.client.HTTPConnection("127.0.0.1", self.client_port, timeout=timeout_s)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            if response.status != http.client.OK:
                raise OSError(f"{path}: status {response.status}")
            return json.load(response)

    def put(self, timeout_s: float = REQUEST_TIMEOUT_S) -> bool:
        with suppress(*ERRORS):
            return bool(self.call("kv/put", PUT, timeout_s))
        return False

    def status(self) -> Any:
        return until("a member reports its status", partial(self.call, "maintenance/status", {}), tolerate=ERRORS)

    def leads(self) -> bool:
        status = self.status()
        return bool(status.get("leader") == status["header"]["member_id"])

    def term(self) -> int:
        return int(self.status()["raftTerm"])


def start_quorate(binary: str, home: Path, proxy: Proxy, cleanup: ExitStack) -> list[Member]:
    nodes, members = [], []
    for number in range(3):
        peer_port, client_port = free_port(), free_port()
        flags = ["--advertise", f"127.0.0.1:{proxy.forward(peer_port)}", "--etcd", f"127.0.0.1:{client_port}"]
        flags += ["--etcd-auth", "none"]
        node = Node(binary, home / f"n{number}", *flags, listen=f"127.0.0.1:{peer_port}", http="off")
        nodes.append(cleanup.enter_context(node.start()))
        members.append(Member(node, node.start, client_port))
    form_cluster(nodes)
    return members


def start_etcd(binary: str, home: Path, proxy: Proxy, cleanup: ExitStack) -> list[Member]:
    peer_ports = [free_port() for _ in range(3)]
    urls = [f"http://127.0.0.1:{proxy.forward(port)}" for port in peer_ports]
    cluster = ",".join(f"n{number}={url}" for number, url in enumerate(urls))
    members = []
    for number, peer_port in enumerate(peer_ports):
        client_port = free_port()
        flags = [f"--name=n{number}", f"--data-dir={home}/n{number}", f"--initial-cluster={cluster}"]
        flags += [f"--{kind}-client-urls=http://127.0.0.1:{client_port}" for kind in ("listen", "advertise")]
        flags += [f"--listen-peer-urls=http://127.0.0.1:{peer_port}", f"--initial-advertise-peer-urls={urls[number]}"]
        process = cleanup.enter_context(Process(home / f"n{number}.log"))
        members.append(Member(process, partial(process.spawn, binary, *flags), client_port))
        members[-1].start()
    return members


@contextmanager
def pausing(members: Sequence[Member], pause_s: float) -> Iterator[None]:
    done = threading.Event()

    def pause_in_turn() -> None:
        turn = 0
        while not done.wait(1 - pause_s):
            process = members[turn % len(members)].process.process
            process.send_signal(signal.SIGSTOP)
            time.sleep(pause_s)
            process.send_signal(signal.SIGCONT)
            turn += 1

    thread = threading.Thread(target=pause_in_turn)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def write(member: Member, seconds: float) -> list[bool]:
    end = time.monotonic() + seconds
    results = []
    while time.monotonic() < end:
        results.append(member.put())
    return results


def leader_and_follower(members: Sequence[Member]) -> tuple[Member, Member]:
    leader = until("a leader is elected", lambda: next(filter(Member.leads, members), None))
    return leader, next(member for member in members if member is not leader)


def fail_over(members: Sequence[Member], round_trip_s: float) -> float:
    """Kills the leader, and returns the seconds until a write succeeds. Then restarts it."""
    leader, follower = leader_and_follower(members)
    written: list[float] = []

    def attempt() -> None:
        if follower.put(timeout_s=2 + 4 * round_trip_s):
            written.append(time.monotonic())

    began = time.monotonic()
    leader.process.kill()
    # A write that went to the dead leader may hang, so each attempt has a thread of its own.
    while not written:
        threading.Thread(target=attempt, daemon=True).start()
        time.sleep(0.025)
    leader.start()
    until("the restarted member serves", leader.put)
    return written[0] - began


def measure(
    system: str, members: Sequence[Member], proxy: Proxy, case: str, options: argparse.Namespace, home: Path
) -> str:
    kind, _, number = case.partition(":")
    amount_s = int(number) / 1000
    until("every member serves", lambda: all(member.put() for member in members))
    _, client = leader_and_follower(members)
    first_term = client.term()
    proxy.one_way_s = amount_s / 2 if kind == "rtt" else 0
    with ExitStack() as disturbance:
        if kind == "pause":
            disturbance.enter_context(pausing(members, amount_s))
        for _ in range(int(number) if kind == "busy" else 0):
            disturbance.enter_context(Process(home / "busy.log").spawn(sys.executable, "-c", "while True: pass"))
        write(client, ADAPT_S)
        _, client = leader_and_follower(members)
        adapted_term = client.term()
        results = write(client, options.seconds)
        last_term = client.term()
    failovers = [fail_over(members, 2 * proxy.one_way_s) for _ in range(options.failovers)]
    proxy.one_way_s = 0
    record(f"{case}: writes", system, sum(results) / options.seconds, "1/s")
    record(f"{case}: failed writes", system, results.count(False), "")
    record(f"{case}: elections while adapting", system, adapted_term - first_term, "")
    record(f"{case}: elections afterwards", system, last_term - adapted_term, "")
    record(f"{case}: failover, median", system, statistics.median(failovers), "s")
    elections = f"{adapted_term - first_term} | {last_term - adapted_term}"
    writes = f"{sum(results) / options.seconds:.1f} | {results.count(False)}"
    return f"{elections} | {writes} | {statistics.median(failovers):.2f} s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate")
    parser.add_argument("etcd")
    parser.add_argument("cases", nargs="*", default=CASES)
    parser.add_argument("--seconds", type=int, default=25)
    parser.add_argument("--failovers", type=int, default=5)
    options = parser.parse_args()
    require(options.etcd, "etcd 3.5, for example with `cargo xtask tools etcd`")
    proxy = Proxy()
    print("| case | system | elections while adapting | elections after | writes/s | failed | median failover |")
    print("|---|---|---|---|---|---|---|")
    for case in options.cases:
        for name, start, binary in (("Quorate", start_quorate, options.quorate), ("etcd", start_etcd, options.etcd)):
            with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
                members = start(binary, Path(folder), proxy, cleanup)
                print(f"| {case} | {name} | {measure(name, members, proxy, case, options, Path(folder))} |", flush=True)


if __name__ == "__main__":
    main()
