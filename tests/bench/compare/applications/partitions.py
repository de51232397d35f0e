"""Measures how many partitions of a ring move when a node leaves, joins or dies, and how long they are unowned.

`targets.py` runs this module for `--only ring`. All figures come from the assignments that the programs received.
"""

import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from measurement import WORKLOAD, Row, Rows, Settings, ms, percentile, spread
from quorate_harness import until
from quorate_harness.cluster import Cluster
from quorate_harness.machines import lan

MACHINES, PARTITIONS, TTL = 4, 256, 3
# Timeout in seconds. A joining node gets its partitions after half a minute without changes.
SETTLING = 120


@dataclass(frozen=True, order=True)
class Change:
    at: float
    machine: int
    owns: bool
    partition: int


@dataclass
class Story:
    """The ownership history reconstructed from the programs' logs."""

    owners: dict[int, int]
    # The time of each change of owner, and how long the partition was unowned before it.
    moves: list[tuple[float, float]]
    # Number of times that a partition was assigned while another program still owned it.
    twice: int


class Ring:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._deaths: list[Change] = []

    def _changes(self) -> Iterator[Change]:
        for machine, node in self._cluster.ids.items():
            file = self._cluster.lan.home / f"ring-{node}.log"
            for line in file.read_text().split("\n")[:-1] if file.exists() else []:
                at, verb, partition = line.split()
                yield Change(float(at), machine, verb == "own", int(partition))

    def story(self) -> Story:
        story, free_since = Story({}, [], 0), {}
        for change in sorted([*self._changes(), *self._deaths]):
            owner = story.owners.get(change.partition)
            if not change.owns and owner == change.machine:
                del story.owners[change.partition]
                free_since[change.partition] = change.at
            elif change.owns and owner != change.machine:
                story.twice += owner is not None
                story.owners[change.partition] = change.machine
                if change.partition in free_since:
                    story.moves.append((change.at, change.at - free_since.pop(change.partition)))
        return story

    def kill(self, machine: int) -> None:
        now = time.monotonic()
        self._cluster.lan.pull_cable(machine)
        self._cluster.lan.kill(machine)
        self._deaths += [Change(now, machine, False, partition) for partition in range(PARTITIONS)]

    def level(self, nodes: int) -> Counter[int]:
        """Waits until the partitions are stably and evenly distributed over `nodes` nodes."""

        def shares() -> Counter[int] | None:
            owners = self.story().owners
            counts = Counter(owners.values())
            if len(owners) < PARTITIONS or len(counts) != nodes or max(counts.values()) > min(counts.values()) + 1:
                return None
            time.sleep(2)
            return counts if self.story().owners == owners else None

        return until(f"{nodes} nodes share the partitions", shares, SETTLING, interval_s=0.5)

    def rows(self, change: str, since: float, least: int, aim: float) -> Rows:
        moves = [move for move in self.story().moves if move[0] > since]
        gaps, done = [gap for _, gap in moves], max(at for at, _ in moves) - since
        measured = f"{len(moves)}, the last after {done:.1f} s"
        yield Row(f"ring, {change}: partitions moved", measured, f"{least}, the minimum", len(moves) == least)
        yield Row("each of them without an owner", spread(gaps), ms(aim), percentile(gaps, 100) <= aim)


def ring(settings: Settings) -> Rows:
    with lan("ring", MACHINES) as machines:
        cluster = Cluster(machines, settings.binary)
        definition = ['mode = "ring"', f"partitions = {PARTITIONS}", f'ttl = "{TTL}s"']
        cluster.apply([*WORKLOAD, "ring", machines.home], definition)
        watched, last = Ring(cluster), MACHINES
        share = watched.level(MACHINES)[last]

        started = time.monotonic()
        cluster.run(1, "node", "drain", cluster.ids[last])
        watched.level(MACHINES - 1)
        yield from watched.rows(f"one of {MACHINES} nodes is drained", started, share, 0.1)

        started = time.monotonic()
        cluster.run(1, "node", "uncordon", cluster.ids[last])
        share = watched.level(MACHINES)[last]
        yield from watched.rows("it comes again", started, PARTITIONS // MACHINES, 0.1)

        started = time.monotonic()
        watched.kill(last)
        watched.level(MACHINES - 1)
        yield from watched.rows(f"it dies, `ttl` {TTL} s", started, share, TTL + 1)
        twice = watched.story().twice
        yield Row("partitions that had two owners", str(twice), "0", twice == 0)
