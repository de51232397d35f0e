"""Kills the primary of Redis or PostgreSQL during writes, again and again, and checks each acknowledged write.

Both keep their data in a replicated directory, so only their fsyncs protect it. PostgreSQL needs root, for its user.
"""

import argparse
import itertools
import json
import random
import re
import shutil
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from pathlib import Path
from subprocess import CalledProcessError

from quorate_harness import Failure, Node, Process, form_cluster, free_port, retry, run, until

WRITERS = 3
BENCHMARK_S = 10


class Program(ABC):
    """A server that holds a set of numbers."""

    user = ""

    def __init__(self) -> None:
        self.port = free_port()

    @abstractmethod
    def script(self) -> str:
        """Returns the shell commands that run it in the directory `$QUORATE_FILES_1`."""

    @abstractmethod
    def add(self, number: int) -> None: ...

    @abstractmethod
    def numbers(self) -> set[int]: ...

    @abstractmethod
    def verify(self) -> None:
        """Checks the structure of its files."""

    @abstractmethod
    def commits_per_second(self) -> float:
        """Runs its own benchmark with one client."""


class Redis(Program):
    def script(self) -> str:
        # Frequent rewrites of the log make it rename and delete files too.
        settings = "--appendonly yes --appendfsync always --auto-aof-rewrite-min-size 16kb"
        return f'exec redis-server --bind 127.0.0.1 --port {self.port} --dir "$QUORATE_FILES_1" {settings}'

    def ask(self, *command: object) -> str:
        return run("redis-cli", "-e", "-p", self.port, *command)

    def add(self, number: int) -> None:
        assert self.ask("sadd", "numbers", number).strip() == "1"

    def numbers(self) -> set[int]:
        return set(map(int, self.ask("smembers", "numbers").split()))

    def verify(self) -> None:
        assert "aof_last_write_status:ok" in self.ask("info", "persistence")

    def commits_per_second(self) -> float:
        self.ask("config", "set", "auto-aof-rewrite-min-size", "64mb")
        report = run("redis-benchmark", "-p", self.port, "-c", 1, "-n", 2000, "-t", "set", "--csv")
        return float(report.splitlines()[-1].split(",")[1].strip('"'))


class Postgres(Program):
    user = "postgres"

    def __init__(self) -> None:
        super().__init__()
        self.bin = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
        self.connection = ["-h", "127.0.0.1", "-p", self.port, "-U", "postgres"]

    def script(self) -> str:
        data = '"$QUORATE_FILES_1/cluster"'
        return (
            f"[ -d {data} ] || {self.bin}/initdb --auth trust {data} && "
            f"exec {self.bin}/postgres -D {data} -p {self.port} -k ''"
        )

    def ask(self, statement: str) -> str:
        return run(self.bin / "psql", *self.connection, "-Atqc", statement)

    def add(self, number: int) -> None:
        self.ask(f"INSERT INTO numbers VALUES ({number}, repeat('x', {number % 1000}))")

    def numbers(self) -> set[int]:
        create = "CREATE TABLE IF NOT EXISTS numbers (n int PRIMARY KEY, padding text)"
        return set(map(int, self.ask(f"{create}; SELECT n FROM numbers").split()))

    def verify(self) -> None:
        checks = ["--install-missing", "--heapallindexed", "--parent-check"]
        run(self.bin / "pg_amcheck", *self.connection, *checks, "postgres")

    def commits_per_second(self) -> float:
        run(self.bin / "pgbench", *self.connection, "--initialize", "postgres")
        report = run(self.bin / "pgbench", *self.connection, "--time", BENCHMARK_S, "postgres")
        return float(re.findall(r"tps = ([\d.]+)", report)[0])


class Writers:
    """Adds numbers in the background, and remembers those that were acknowledged."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self.acknowledged: set[int] = set()
        self.counter = itertools.count()
        self.stopped = threading.Event()
        self.threads: list[threading.Thread] = []

    def write(self) -> None:
        while not self.stopped.is_set():
            number = next(self.counter)
            try:
                self.program.add(number)
            except (AssertionError, CalledProcessError):
                return
            self.acknowledged.add(number)

    def __enter__(self) -> None:
        self.stopped.clear()
        self.threads = [threading.Thread(target=self.write) for _ in range(WRITERS)]
        before = len(self.acknowledged)
        for thread in self.threads:
            thread.start()
        until("writes are acknowledged", lambda: len(self.acknowledged) > before + WRITERS)

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()


def find_primary(nodes: list[Node]) -> Node | None:
    """Returns the primary, once all replicas are in sync."""
    status = json.loads(nodes[0].attempt("--json", "app", "status", "server").stdout or "{}")
    if status.get("state") != "ready" or json.dumps(status).count('"in_sync"') < len(nodes) - 1:
        return None
    states = {instance["node"]: instance["state"] for instance in status["instances"]}
    if list(states.values()).count("standing_by") < len(nodes) - 1:
        return None
    return next(node for node in nodes if states[node.id] == "ready")


def deploy(binary: Path, program: Program, home: Path) -> list[Node]:
    nodes = [Node(binary, home / name, "--apps", listen=f"127.0.0.1:{free_port()}").start() for name in "abc"]
    for node in nodes:
        node.data.chmod(0o701)
    form_cluster(nodes)
    settings = {"name": "server", "run": ["sh", "-c", program.script()], "ready": f"tcp:{program.port}"}
    settings |= {"files": ["data"], "ttl": "3s"} | ({"user": program.user} if program.user else {})
    definition = home / "server.toml"
    definition.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    nodes[0].retry("app", "apply", definition)
    retry(program.numbers)
    return nodes


def fail_over(program: Program, nodes: list[Node], rounds: int) -> None:
    writers = Writers(program)
    pauses = random.Random(1)
    for number in range(1, rounds + 1):
        primary = until("all replicas are in sync", lambda: find_primary(nodes))
        with writers:
            time.sleep(pauses.random() / 2)
            primary.kill()
        survivor = next(node for node in nodes if node is not primary)
        until("another node has taken over", lambda: is_ready_elsewhere(survivor, primary))  # noqa: B023
        if lost := writers.acknowledged - retry(program.numbers):
            raise Failure(f"failover {number} has lost the writes {sorted(lost)}")
        primary.start()
    program.verify()
    print(f"{rounds} failovers have lost none of {len(writers.acknowledged)} acknowledged writes")


def is_ready_elsewhere(observer: Node, dead: Node) -> bool:
    status = json.loads(observer.attempt("--json", "app", "status", "server").stdout or "{}")
    return any(it["state"] == "ready" and it["node"] != dead.id for it in status.get("instances", []))


def measure_alone(program: Program, home: Path) -> float:
    data = home / "alone"
    data.mkdir()
    if program.user:
        shutil.chown(data, program.user)
    with Process(home / "alone.log") as server:
        command = ["env", f"QUORATE_FILES_1={data}", "sh", "-c", program.script()]
        server.spawn(*command, user=program.user or None, cwd=data)
        retry(program.numbers)
        return program.commits_per_second()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("program", choices=["redis", "postgres"])
    parser.add_argument("--failovers", type=int, default=100)
    parser.add_argument("--cost", action="store_true", help="also compare its speed with and without replication")
    options = parser.parse_args()
    program = Redis() if options.program == "redis" else Postgres()
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        home.chmod(0o711)
        alone = measure_alone(program, home) if options.cost else None
        nodes = deploy(options.binary.resolve(), program, home)
        with nodes[0], nodes[1], nodes[2]:
            fail_over(program, nodes, options.failovers)
            if alone:
                until("all replicas are in sync", lambda: find_primary(nodes))
                replicated = program.commits_per_second()
                print(f"{replicated:.0f} commits a second, and {alone:.0f} alone: {replicated / alone:.2f}")


if __name__ == "__main__":
    main()
