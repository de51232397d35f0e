#!/usr/bin/env python3
"""Moves a program with a lot of unreplicated data, again and again, over links of 100 Mbit/s, and checks its data.

    cargo xtask python tests/bench/compare/applications/planned_moves.py BINARY redis|uploads [--moves N]

Redis has its default settings, so it saves only when it stops. The file server acknowledges an upload without an
fsync, just before the move. Both definitions have the default `ttl`. On a busy host Redis itself may need more than the
default `stop_within`; the replication of 200 MB takes over 30 s in any case. Needs root, `ip` and `tc`.
"""

import argparse
import hashlib
import json
import os
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from quorate_harness import Failure, must, require, retry, until
from quorate_harness.cluster import NAME, PORT, Cluster
from quorate_harness.machines import ip_of, lan, prepare

BUCKET = "root tbf rate 100mbit burst 128k latency 50ms"
# A new cluster after this many moves, because the history of the files keeps every version.
MOVES_PER_CLUSTER = 10
MOVE_TIMEOUT_S = 900

FILE_SERVER = """
import hashlib, http.server, json, os, pathlib, sys
home = pathlib.Path(os.environ["QUORATE_FILES_1"])
class Handler(http.server.BaseHTTPRequestHandler):
    def do_PUT(self):
        (home / self.path[1:]).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.wfile.write(b"ok")
    def do_GET(self):
        digests = {it.name: hashlib.sha1(it.read_bytes()).hexdigest() for it in home.iterdir()}
        self.wfile.write(json.dumps(digests).encode())
http.server.HTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
"""


@contextmanager
def connection(machine: int) -> Iterator[tuple[socket.socket, BinaryIO]]:
    with socket.create_connection((ip_of(machine), PORT), timeout=120) as link, link.makefile("rb") as replies:
        yield link, replies


class Redis:
    """Holds one key for each megabyte."""

    def __init__(self, megabytes: int) -> None:
        self.keys = [f"key-{number}" for number in range(megabytes)]
        self.expected: dict[str, str] = {}

    def command(self) -> list[str]:
        return ["sh", "-c", f'exec redis-server --port {PORT} --protected-mode no --dir "$QUORATE_FILES_1"']

    def write(self, machine: int) -> None:
        with connection(machine) as (link, replies):
            for key in self.keys:
                value = os.urandom(1_000_000)
                link.sendall(b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$1000000\r\n%b\r\n" % (len(key), key.encode(), value))
                if replies.readline() != b"+OK\r\n":
                    raise OSError("Redis has refused a value")
                self.expected[key] = hashlib.sha1(value).hexdigest()

    def read(self, machine: int) -> dict[str, str]:
        found = {}
        with connection(machine) as (link, replies):
            for key in self.keys:
                # The digest is computed there, so that the values need not cross the slow link.
                link.sendall(f"EVAL \"return redis.sha1hex(redis.call('get', KEYS[1]) or '')\" 1 {key}\r\n".encode())
                if (header := replies.readline()) != b"$40\r\n":
                    raise OSError(f"Redis has answered {header!r}")
                found[key] = replies.readline().strip().decode()
        return found


class Uploads:
    """Replaces one large file, and adds a small one."""

    def __init__(self, megabytes: int) -> None:
        self.megabytes = megabytes
        self.expected: dict[str, str] = {}

    def command(self) -> list[str]:
        return [sys.executable, "-c", FILE_SERVER, str(PORT)]

    def write(self, machine: int) -> None:
        for name, size in (("film", self.megabytes * 1_000_000), (f"note-{len(self.expected)}", 100)):
            body = os.urandom(size)
            with connection(machine) as (link, replies):
                link.sendall(f"PUT /{name} HTTP/1.0\r\nContent-Length: {size}\r\n\r\n".encode() + body)
                if replies.read() != b"ok":
                    raise OSError("the server has refused an upload")
            self.expected[name] = hashlib.sha1(body).hexdigest()

    def read(self, machine: int) -> dict[str, str]:
        with connection(machine) as (link, replies):
            link.sendall(b"GET / HTTP/1.0\r\n\r\n")
            found: dict[str, str] = json.loads(replies.read())
        return found


def ready_instances(cluster: Cluster) -> list[object]:
    return [it for it in cluster.status(1).get("instances", []) if it["state"] == "ready"]


def move(cluster: Cluster, binary: Path, program: Redis | Uploads) -> float:
    """Writes new data and moves the program at once. Returns the seconds that the command took."""

    def write() -> int:
        # On an overloaded host the program may fail over. That is no move, and may lose the new data.
        source = cluster.settled(timeout_s=MOVE_TIMEOUT_S)
        before = ready_instances(cluster)
        program.write(source)
        if ready_instances(cluster) != before:
            raise OSError("the program has failed over")
        return source

    target = cluster.other_than(until("it is written", write, MOVE_TIMEOUT_S, tolerate=(OSError,)))
    start = time.monotonic()
    with cluster.lan.inside(target):
        must(binary, "--data", cluster.data(target), "app", "move", NAME, cluster.ids[target], timeout_s=MOVE_TIMEOUT_S)
    took = time.monotonic() - start
    until("it has moved", lambda: cluster.settled(timeout_s=MOVE_TIMEOUT_S) == target, MOVE_TIMEOUT_S)
    found = retry(lambda: program.read(target), tolerate=(OSError,))
    if lost := sorted(name for name, digest in program.expected.items() if found.get(name) != digest):
        raise Failure(f"the move has lost {len(lost)} of {len(program.expected)}, first {lost[0]}")
    if cluster.status(target).get("stops"):
        raise Failure(f"the stop did not end cleanly\n{cluster.status_text(target)}")
    return took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("program", choices=["redis", "uploads"])
    parser.add_argument("--moves", type=int, default=50, metavar="N")
    parser.add_argument("--megabytes", type=int, default=200, metavar="N")
    parser.add_argument("--stop-within", default="10s", metavar="DURATION")
    options = parser.parse_args()
    require("tc", "Debian's iproute2")
    prepare()
    binary = options.binary.resolve()
    for first in range(0, options.moves, MOVES_PER_CLUSTER):
        program = Redis(options.megabytes) if options.program == "redis" else Uploads(options.megabytes)
        with lan(f"moves-{options.program}-{os.getpid()}") as machines:
            for machine in machines.machines:
                with machines.inside(machine):
                    must("tc", "qdisc", "add", "dev", "eth0", *BUCKET.split())
            cluster = Cluster(machines, binary)
            lines = [f'ready = "tcp:{PORT}"', 'files = ["data"]', f'stop_within = "{options.stop_within}"']
            cluster.apply(program.command(), lines)
            for number in range(first, min(first + MOVES_PER_CLUSTER, options.moves)):
                print(f"move {number + 1} took {move(cluster, binary, program):.0f} s, and lost nothing", flush=True)


if __name__ == "__main__":
    main()
