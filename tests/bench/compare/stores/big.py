#!/usr/bin/env python3
"""Benchmarks a store with many keys, for one or more Quorate binaries and other systems.

    cargo xtask python tests/bench/compare/stores/big.py [--lines N] [--others] BINARY...

Each imports the same JSON lines, with a file's path, size, owner and time each, while another client writes, and once
more; lists and exports them, gives them to a peer, is stopped and killed, and starts again. Seconds are processor time, of
the node and of the command together, so that other load has little effect. With `--others` redb, SQLite and
etcd take the same lines: these need `sqlite3` and `etcd` in the path. What a client of etcd needs is not counted.
"""

import argparse
import base64
import http.client
import json
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import quorate_harness
from quorate_harness import Etcd, accepts_connections, until

OWNERS = ("root", "www-data", "postgres", "alice", "bob")


def write_lines(path: Path, count: int) -> None:
    """Writes JSON lines that resemble a file system listing."""
    with path.open("w", encoding="utf-8") as file:
        for n in range(count):
            line = {
                "key": f"/srv/data/{n % 97:02}/{n // 1000:05}/document-{n:07}.txt",
                "size": n * 7919 % 10_000_000,
                "owner": OWNERS[n % len(OWNERS)],
                "modified": f"2026-{n % 12 + 1:02}-{n % 28 + 1:02}T{n % 24:02}:{n % 60:02}:00Z",
            }
            file.write(json.dumps(line) + "\n")


def children_seconds() -> float:
    """Returns the CPU time of all finished commands."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Node(quorate_harness.Node):
    timeout_s = 3600

    def __init__(self, binary: str, data: Path) -> None:
        super().__init__(binary, data, http="off")

    def timed(self, *args: str) -> tuple[float, float, bytes]:
        """Processor time of the node and of the command, and what that prints."""
        node_before = self.cpu_seconds()
        children_before = children_seconds()
        output = self.output(*args)
        return self.cpu_seconds() - node_before, children_seconds() - children_before, output


class Writer(threading.Thread):
    """Puts one value after the other, and notes how long each takes."""

    def __init__(self, data: Path) -> None:
        super().__init__()
        self.ended = threading.Event()
        self.waited_ms: list[float] = []
        self.control = socket.socket(socket.AF_UNIX)
        self.control.connect(str(data / "control.sock"))

    def run(self) -> None:
        answers = self.control.makefile()
        for n in range(1_000_000):
            if self.ended.is_set():
                return
            request = {"request": "put", "key": f"beside-{n % 100}", "value": str(n)}
            started = time.monotonic()
            self.control.sendall(json.dumps(request).encode() + b"\n")
            while '"end"' not in answers.readline():
                pass
            self.waited_ms.append((time.monotonic() - started) * 1000)
            time.sleep(0.005)

    def p99(self) -> str:
        """Returns the 99th percentile of the write latencies so far."""
        self.ended.set()
        self.join()
        waited = sorted(self.waited_ms)
        return f"{waited[len(waited) * 99 // 100]:.1f} ms of {len(waited)}"


def size_mb(path: Path) -> float:
    files = path.rglob("*") if path.is_dir() else [path]
    return sum(file.stat().st_blocks * 512 for file in files if file.is_file()) / 1e6


def joined(binary: str, node: Node, data: Path) -> str:
    """Processor time of a new peer until it has everything."""
    peer = Node(binary, data).start()
    ticket = node.text("invite", peer.id)
    before = peer.cpu_seconds()
    started = time.monotonic()
    peer.run("join", ticket)
    until("the peer has everything", lambda: peer.succeeds("sync"), peer.timeout_s, interval_s=0.2)
    found = f"{peer.cpu_seconds() - before:.2f} s (wall {time.monotonic() - started:.1f})"
    peer.stop()
    return found


def measure(binary: str, lines: Path, key: str) -> tuple[dict[str, str], dict[str, bytes]]:
    found: dict[str, str] = {}
    printed: dict[str, bytes] = {}
    with tempfile.TemporaryDirectory(dir=lines.parent) as home:
        data = Path(home) / "data"
        node = Node(binary, data).start()
        idle = Writer(data)
        idle.start()
        time.sleep(2)
        found["put, p99"] = idle.p99()
        elsewhere = Path(home) / "elsewhere"
        other = Node(binary, elsewhere).start()
        beside, apart = Writer(data), Writer(elsewhere)
        beside.start()
        apart.start()
        of_node, of_command, _ = node.timed("import", str(lines))
        found["import, and puts"] = f"{of_node + of_command:.2f} s (node {of_node:.2f})"
        found["put meanwhile, p99"] = beside.p99()
        # Baseline: the import's effect on writes to an unrelated node on the same machine.
        found["put to another node, p99"] = apart.p99()
        other.kill()
        found["disk"] = f"{size_mb(data):.0f} MB"
        for name, args in (
            ("import again", ("import", str(lines))),
            ("list", ("list",)),
            ("export", ("export",)),
            ("status", ("status",)),
        ):
            of_node, of_command, printed[name] = node.timed(*args)
            found[name] = f"{of_node + of_command:.2f} s (node {of_node:.2f})"
        found["memory"] = f"{node.memory() / 1e6:.0f} MB"
        found["peer takes it in"] = joined(binary, node, Path(home) / "peer")
        for name, how in (("stop", signal.SIGTERM), ("kill", signal.SIGKILL)):
            node.stop(how)
            found[f"disk after {name}"] = f"{size_mb(data):.0f} MB"
            started = time.monotonic()
            node.start()
            node.run("get", key)
            took = time.monotonic() - started
            found[f"first get after {name}"] = f"{node.cpu_seconds():.2f} s (wall {took:.2f})"
            found[f"memory after {name}"] = f"{node.memory() / 1e6:.0f} MB"
        node.stop()
        found["get without a node"] = spent(node.command("get", key))
    return found, printed


def spent(command: Sequence[str | Path], **rest: object) -> str:
    """Processor time of a command."""
    before = children_seconds()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **rest)  # type: ignore[call-overload]
    return f"{children_seconds() - before:.2f} s"


def redb(lines: Path, home: Path) -> dict[str, str]:
    """redb in a program that does nothing else."""
    here = Path(__file__).parent
    build: list[str | Path] = [
        "cargo",
        "build",
        "--quiet",
        "--release",
        "--manifest-path",
        here / "Cargo.toml",
        "--target-dir",
        home / "target",
    ]
    subprocess.run(build, check=True)
    program, database = home / "target/release/quorate-compare-stores", home / "lines.redb"
    found = {"import, and puts": spent([program, "import", lines, database])}
    return found | {"disk after stop": f"{size_mb(database):.0f} MB", "list": spent([program, "list", database])}


def sqlite(lines: Path, home: Path) -> dict[str, str]:
    """SQLite's own import, in one transaction."""
    table, database = home / "lines.ascii", home / "lines.sqlite"
    with table.open("w", encoding="utf-8") as file:
        for line in lines.open(encoding="utf-8"):
            file.write(f"{json.loads(line)['key']}\x1f{line.rstrip()}\x1e")
    create = "CREATE TABLE lines(key TEXT PRIMARY KEY, line TEXT) WITHOUT ROWID;"
    script = f"{create}\n.mode ascii\n.import {table} lines\n"
    found = {"import, and puts": spent(["sqlite3", database], input=script, text=True)}
    listed = spent(["sqlite3", database, "SELECT key, line FROM lines ORDER BY key"])
    return found | {"disk after stop": f"{size_mb(database):.0f} MB", "list": listed}


def etcd(lines: Path, home: Path) -> dict[str, str]:
    """One node of etcd, which takes 128 keys at once."""
    with Etcd(home / "etcd").start("--log-level=error", "--quota-backend-bytes", 8 << 30) as server:
        client = http.client.HTTPConnection("127.0.0.1", server.port, timeout=60)

        def call(path: str, body: object) -> dict[str, object]:
            client.request("POST", f"/v3/kv/{path}", json.dumps(body))
            answer: dict[str, object] = json.loads(client.getresponse().read())
            assert "error" not in answer, answer
            return answer

        def text(of: str) -> str:
            return base64.b64encode(of.encode()).decode()

        until("etcd listens", lambda: accepts_connections(server.port))
        call("range", {"key": text("k")})
        before = server.cpu_seconds()
        all_lines = lines.read_text(encoding="utf-8").splitlines()
        for start in range(0, len(all_lines), 128):
            some = all_lines[start : start + 128]
            puts = [{"requestPut": {"key": text(json.loads(line)["key"]), "value": text(line)}} for line in some]
            call("txn", {"success": puts})
        found = {"import, and puts": f"{server.cpu_seconds() - before:.2f} s"}
        before, key = server.cpu_seconds(), "/"
        while True:
            page = call("range", {"key": text(key), "range_end": text("0"), "limit": 4096})
            keys = [base64.b64decode(one["key"]).decode() for one in page.get("kvs", [])]  # type: ignore[attr-defined]
            if not keys:
                break
            key = keys[-1] + "\0"
        found["list"] = f"{server.cpu_seconds() - before:.2f} s"
    return found | {"disk after stop": f"{size_mb(home / 'etcd'):.0f} MB"}


def main(args: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lines", type=int, default=300_000)
    parser.add_argument("--dir", type=Path, help="where the data goes; by default the system's folder for such files")
    parser.add_argument("--others", action="store_true", help="measure redb, SQLite and etcd as well")
    parser.add_argument("binaries", nargs="+", metavar="BINARY")
    options = parser.parse_args(args)
    with tempfile.TemporaryDirectory(dir=options.dir) as home:
        lines = Path(home) / "files.jsonl"
        write_lines(lines, options.lines)
        key = json.loads(lines.open(encoding="utf-8").readline())["key"]
        print(f"{options.lines} lines, {lines.stat().st_size / 1e6:.0f} MB")
        results = [measure(binary, lines, key) for binary in options.binaries]
        found = [seen for seen, _ in results]
        names = [Path(binary).name for binary in options.binaries]
        for other in (redb, sqlite, etcd) if options.others else ():
            with tempfile.TemporaryDirectory(dir=home) as folder:
                names.append(other.__name__)
                found.append(other(lines, Path(folder)))
    print(f"{'':22}" + "".join(f"{name:>28}" for name in names))
    for what in found[0]:
        print(f"{what:22}" + "".join(f"{seen.get(what, '-'):>28}" for seen in found))
    # The number of concurrent writes varies, so exclude them.
    imported = [[line for line in printed["export"].splitlines() if b"beside-" not in line] for _, printed in results]
    same = all(rows == imported[0] for rows in imported)
    print(f"all export the same: {same}")


if __name__ == "__main__":
    main(sys.argv[1:])
