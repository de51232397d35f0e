"""Measures the outage when a program's machine dies, compared with keepalived, and during a switchover.

`targets.py` runs this module for `--only death`, `--only keepalived`, `--only resume` and `--only move`.
"""

import shutil
import statistics
import time
from collections.abc import Callable
from itertools import pairwise

from client import Writer, request, writing
from measurement import (
    Row,
    Rows,
    Settings,
    make_database,
    ms,
    percentile,
    record_spread,
    serve_alone,
    serve_in_cluster,
    spread,
)
from quorate_harness import Failure, record
from quorate_harness.cluster import NAME, WITH_ADDRESS, Cluster, wait_at_random
from quorate_harness.figures import progress
from quorate_harness.machines import ADDRESS, Lan, ip_of, lan

KEEPALIVED = """\
vrrp_instance shop {{
    interface eth0
    state BACKUP
    nopreempt
    virtual_router_id 7
    priority {priority}
    advert_int 1
    virtual_ipaddress {{
        {address}/32
    }}
}}
"""


def write_at_address(_: int) -> str:
    return request("GET", "/write")


def write_at_each_in_turn(number: int) -> str:
    """Without an address a client has to try the machines."""
    return request("GET", "/write", host=ip_of(number % 3 + 1), timeout_s=1)


def lost(writer: Writer) -> int:
    """Returns the number of lost commits. Each commit increments a counter, so a repeated count means a loss."""
    counts = [it.answer.split()[1] for it in writer.acknowledged]
    return len(counts) - len(set(counts))


def die(machines: Lan, machine: int, writer: Writer) -> float:
    """Kills a machine and returns the seconds until a write is acknowledged."""
    started = time.monotonic()
    machines.pull_cable(machine)
    machines.kill(machine)
    return writer.first_after(time.monotonic()).answered - started


def deaths(cluster: Cluster, write: Callable[[int], str], rounds: int) -> tuple[dict[bool, list[float]], int]:
    """Returns the outages, split by whether the dead machine was the cluster leader, and the lost commits."""
    outages: dict[bool, list[float]] = {False: [], True: []}
    holder = cluster.settled()
    with writing(write, pause=0.01) as writer:
        for turn in range(rounds):
            leader = cluster.leader()
            if (holder == leader) != (turn % 2 == 1):
                holder = move(cluster, cluster.other_than(leader) if holder == leader else leader)
            writer.first_after(time.monotonic())
            wait_at_random()
            led = holder == cluster.leader()
            outages[led].append(die(cluster.lan, holder, writer))
            progress(f"machine {holder}{', which led the log,' if led else ''} died: {ms(outages[led][-1])}")
            cluster.lan.plug_cable(holder)
            cluster.start(holder)
            holder = cluster.settled(cluster.other_than(holder))
    return outages, lost(writer)


def move(cluster: Cluster, to: int) -> int:
    cluster.run(1, "app", "move", NAME, cluster.ids[to])
    for _ in range(300):
        if cluster.settled() == to:
            return to
        time.sleep(0.1)
    raise Failure(f"the program does not move to machine {to}\n{cluster.status_text(1)}")


def death(settings: Settings) -> Rows:
    # An address needs a `ttl` of 3 s or more.
    for ttl, has_address, aims in ((3, True, {False: 3.5, True: 4.0}), (2, False, {False: 2.5, True: 2.5})):
        with lan(f"death-{ttl}s") as machines:
            cluster = serve_in_cluster(machines, settings.binary, [WITH_ADDRESS] if has_address else [], ttl)
            outages, gone = deaths(cluster, write_at_address if has_address else write_at_each_in_turn, settings.rounds)
            how = f"`ttl` {ttl} s, {'at the address' if has_address else 'no address'}"
            setting = f"ttl {ttl} s, {'with' if has_address else 'without'} a virtual IP"
            for led, took in outages.items():
                if took:
                    what = f"dead machine to the next commit, {how}{'; it led the log' if led else ''}"
                    record_spread(f"failover{' of the leader' if led else ''}, {setting}", "Quorate", took)
                    yield Row(what, spread(took), f"p99 {ms(aims[led])}", percentile(took, 99) <= aims[led])
            record(f"commits lost in failovers, {setting}", "Quorate", gone, "")
            yield Row("acknowledged commits lost by these deaths", str(gone), "0", gone == 0)
            if has_address:
                twice = machines.seconds_with_two_holders()
                yield Row("two holders of the address", ms(twice), "0 ms", twice == 0)


def resume(settings: Settings) -> Rows:
    """Resumes a machine that was paused beyond its lease. Clients of its successor should not notice."""
    with lan("resume") as machines:
        cluster = serve_in_cluster(machines, settings.binary, [WITH_ADDRESS])
        holder, silences = cluster.settled(), []
        with writing(write_at_address, pause=0.005) as writer:
            for _ in range(settings.rounds):
                writer.first_after(time.monotonic())
                machines.pause(holder)
                writer.first_after(time.monotonic())
                wait_at_random()
                started = time.monotonic()
                machines.resume(holder)
                writer.first_after(started + 1)
                times = [started, *sorted(it.answered for it in writer.acknowledged if it.answered > started)]
                silences.append(max(later - earlier for earlier, later in pairwise(times)))
                progress(f"machine {holder} resumes: no answer for {ms(silences[-1])}")
                holder = cluster.settled(cluster.other_than(holder))
        yield Row("longest outage of the address when its former holder resumes after a pause", spread(silences))


def start_keepalived(machines: Lan, machine: int) -> None:
    settings = machines.home / f"keepalived-{machine}.conf"
    settings.write_text(KEEPALIVED.format(priority=100 + machine, address=ADDRESS))
    files = {option: machines.home / f"keepalived-{machine}{option}.pid" for option in ("-p", "-r", "-c")}
    for file in files.values():
        file.unlink(missing_ok=True)
    options = [str(word) for pair in files.items() for word in pair]
    machines.start(machine, "keepalived", ["keepalived", "-n", "-l", "-G", "-P", "-f", settings, *options])
    serve_alone(machines, machine, machines.home / f"{machine}.db")


def keepalived(settings: Settings) -> Rows:
    what = (
        "keepalived, `advert_int 1`: dead machine to an answer; the address alone moves, to a program that runs already"
    )
    if not shutil.which("keepalived"):
        yield Row(what, "not installed")
        return
    with lan("keepalived") as machines:
        for machine in machines.machines:
            make_database(machines.home / f"{machine}.db")
            start_keepalived(machines, machine)
        took = []
        with writing(write_at_address, pause=0.01) as writer:
            for _ in range(settings.rounds):
                writer.first_after(time.monotonic())
                # Wait until the resumed machine has seen the current holder's announcement.
                time.sleep(1.5)
                wait_at_random()
                holder = machines.last_with_address()
                took.append(die(machines, holder, writer))
                progress(f"machine {holder} died: {ms(took[-1])}")
                # A killed keepalived does not remove its address.
                machines.ip(holder, f"address del {ADDRESS}/32 dev eth0")
                machines.plug_cable(holder)
                start_keepalived(machines, holder)
        record_spread("failover of only a virtual IP", "keepalived", took)
        yield Row(what, spread(took))


def own_stop_and_start(machines: Lan, rounds: int) -> float:
    """Returns the seconds that the workload takes to stop and start again without Quorate."""
    database, took = make_database(machines.home / "alone.db"), []
    server = serve_alone(machines, 1, database)
    for _ in range(rounds):
        started = time.monotonic()
        server.terminate()
        server.wait()
        server = serve_alone(machines, 1, database)
        took.append(time.monotonic() - started)
    machines.kill(1)
    return statistics.median(took)


def planned_move(settings: Settings) -> Rows:
    with lan("move") as machines:
        own = own_stop_and_start(machines, settings.rounds)
        cluster = serve_in_cluster(machines, settings.binary, [WITH_ADDRESS])
        holder, gaps, totals = cluster.settled(), [], []
        with writing(write_at_address, pause=0.005) as writer:
            for _ in range(settings.rounds):
                writer.first_after(time.monotonic())
                wait_at_random()
                before, to, started = cluster.ids[holder], cluster.other_than(holder), time.monotonic()
                cluster.run(1, "app", "move", NAME, cluster.ids[to])
                first = writer.first_after(started, by=cluster.ids[to]).answered
                last = max(it.answered for it in writer.acknowledged if it.answer.startswith(before))
                gaps.append(first - last - own)
                totals.append(first - started)
                progress(f"from machine {holder} to {to}: no answer for {ms(first - last)}")
                holder = cluster.settled()
        record_spread("planned move, without the program's stop and start", "Quorate", gaps)
        record("commits lost in planned moves", "Quorate", lost(writer), "")
        what = "planned move: no answer at the address, less the program's own stop and start"
        yield Row(what, spread(gaps), "300 ms", percentile(gaps, 99) <= 0.3)
        yield Row("the program's own stop and start, p50", ms(own))
        yield Row("from `app move` to the first commit on the other machine", spread(totals))
        yield Row("acknowledged commits lost by these moves", str(lost(writer)), "0", lost(writer) == 0)
