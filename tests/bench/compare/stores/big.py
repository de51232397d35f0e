#!/usr/bin/env python3
"""Benchmarks a store with many keys, for one or more Quorate binaries and other systems.

    tests/bench/compare/stores/big.py [--lines N] [--others] BINARY...

Each imports the same JSON lines, with a file's path, size, owner and time each, while another client writes, and once
more; lists and exports them, gives them to a peer, is stopped and killed, and starts again. Seconds are processor time, of
the node and of the command together, so that other load has little effect. With `--others` redb, SQLite and
etcd take the same lines: these need `sqlite3` and `etcd` in the path. What a client of etcd needs is not counted.
"""

import argparse
import base64
import http.client
import json
import os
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

TICKS = os.sysconf("SC_CLK_TCK")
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


def seconds_of(pid: int) -> float:
    """Returns a process's CPU time in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


class Node:
    """A node that runs on a data directory."""

    def __init__(self, binary: str, data: Path) -> None:
        self.binary, self.data = binary, data
        args = [binary, "up", "--data", str(data), "--listen", "127.0.0.1:0"]
        known = subprocess.run([binary, "up", "--help"], capture_output=True, text=True, check=True).stdout
        if "--http <" in known:
            args += ["--http", "off"]
        self.process = subprocess.Popen(args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def seconds(self) -> float:
        """Returns the node's CPU time in seconds."""
        return seconds_of(self.process.pid)

    def resident_mb(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0]) / 1_000

    def run(self, *args: str) -> tuple[float, float, bytes]:
        """Processor time of the node and of the command, and what that prints."""
        before, children = self.seconds(), resource.getrusage(resource.RUSAGE_CHILDREN)
        done = subprocess.run([self.binary, *args, "--data", str(self.data)], capture_output=True, check=False)
        if done.returncode != 0:
            sys.exit(f"{self.binary} {args[0]}: {done.stderr.decode()}")
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        client = after.ru_utime + after.ru_stime - children.ru_utime - children.ru_stime
        return self.seconds() - before, client, done.stdout

    def end(self, how: signal.Signals) -> None:
        self.process.send_signal(how)
        self.process.wait()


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
            begun = time.monotonic()
            self.control.sendall(json.dumps(request).encode() + b"\n")
            while '"end"' not in answers.readline():
                pass
            self.waited_ms.append((time.monotonic() - begun) * 1000)
            time.sleep(0.005)

    def p99(self) -> str:
        """Returns the 99th percentile of the write latencies so far."""
        self.ended.set()
        self.join()
        waited = sorted(self.waited_ms)
        return f"{waited[len(waited) * 99 // 100]:.1f} ms of {len(waited)}"


def size_mb(place: Path) -> float:
    files = place.rglob("*") if place.is_dir() else [place]
    return sum(file.stat().st_blocks * 512 for file in files if file.is_file()) / 1e6


def joined(binary: str, node: Node, data: Path) -> str:
    """Processor time of a new peer until it has everything."""
    made = subprocess.run([binary, "id", "--data", str(data)], capture_output=True, text=True, check=True)
    peer = Node(binary, data)
    while not (data / "control.sock").exists():
        time.sleep(0.02)
    ticket = node.run("invite", made.stdout.strip())[2].decode().strip()
    before, begun = peer.seconds(), time.monotonic()
    peer.run("join", ticket)
    while subprocess.run([binary, "sync", "--data", str(data)], capture_output=True, check=False).returncode != 0:
        time.sleep(0.2)
    found = f"{peer.seconds() - before:.2f} s (wall {time.monotonic() - begun:.1f})"
    peer.end(signal.SIGTERM)
    return found


def measure(binary: str, lines: Path, key: str) -> tuple[dict[str, str], dict[str, bytes]]:
    found: dict[str, str] = {}
    printed: dict[str, bytes] = {}
    with tempfile.TemporaryDirectory(dir=lines.parent) as home:
        data = Path(home) / "data"
        node = Node(binary, data)
        while not (data / "control.sock").exists():
            time.sleep(0.02)
        idle = Writer(data)
        idle.start()
        time.sleep(2)
        found["put, p99"] = idle.p99()
        elsewhere = Path(home) / "elsewhere"
        other = Node(binary, elsewhere)
        while not (elsewhere / "control.sock").exists():
            time.sleep(0.02)
        beside, apart = Writer(data), Writer(elsewhere)
        beside.start()
        apart.start()
        of_node, of_command, _ = node.run("import", str(lines))
        found["import, and puts"] = f"{of_node + of_command:.2f} s (node {of_node:.2f})"
        found["put meanwhile, p99"] = beside.p99()
        # Baseline: the import's effect on writes to an unrelated node on the same machine.
        found["put to another node, p99"] = apart.p99()
        other.end(signal.SIGKILL)
        found["disk"] = f"{size_mb(data):.0f} MB"
        for name, args in (
            ("import again", ("import", str(lines))),
            ("list", ("list",)),
            ("export", ("export",)),
            ("status", ("status",)),
        ):
            of_node, of_command, printed[name] = node.run(*args)
            found[name] = f"{of_node + of_command:.2f} s (node {of_node:.2f})"
        found["memory"] = f"{node.resident_mb():.0f} MB"
        found["peer takes it in"] = joined(binary, node, Path(home) / "peer")
        for name, how in (("stop", signal.SIGTERM), ("kill", signal.SIGKILL)):
            node.end(how)
            found[f"disk after {name}"] = f"{size_mb(data):.0f} MB"
            node = Node(binary, data)
            while not (data / "control.sock").exists():
                time.sleep(0.02)
            begun = time.monotonic()
            node.run("get", key)
            took = time.monotonic() - begun
            found[f"first get after {name}"] = f"{node.seconds():.2f} s (wall {took:.2f})"
            found[f"memory after {name}"] = f"{node.resident_mb():.0f} MB"
        node.end(signal.SIGTERM)
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run([binary, "get", key, "--data", str(data)], capture_output=True, check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        found["get without a node"] = f"{after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime:.2f} s"
    return found, printed


def spent(command: Sequence[str | Path], **rest: object) -> str:
    """Processor time of a command."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **rest)  # type: ignore[call-overload]
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return f"{after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime:.2f} s"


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
    urls = [f"http://127.0.0.1:{port}" for port in (14_488, 14_489)]
    flags = ["--listen-peer-urls", urls[0], "--initial-advertise-peer-urls", urls[0]]
    flags += [
        "--initial-cluster",
        f"default={urls[0]}",
        "--listen-client-urls",
        urls[1],
        "--advertise-client-urls",
        urls[1],
    ]
    command: list[str | Path] = [
        "etcd",
        "--data-dir",
        home / "etcd",
        "--log-level",
        "error",
        "--quota-backend-bytes",
        str(8 << 30),
        *flags,
    ]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        client = http.client.HTTPConnection("127.0.0.1", 14_489, timeout=60)

        def ask(path: str, body: object) -> dict[str, object]:
            client.request("POST", f"/v3/kv/{path}", json.dumps(body))
            answer: dict[str, object] = json.loads(client.getresponse().read())
            assert "error" not in answer, answer
            return answer

        def text(of: str) -> str:
            return base64.b64encode(of.encode()).decode()

        for _ in range(200):
            try:
                ask("range", {"key": text("k")})
                break
            except OSError:
                client.close()
                time.sleep(0.1)
        before = seconds_of(process.pid)
        all_lines = lines.read_text(encoding="utf-8").splitlines()
        for start in range(0, len(all_lines), 128):
            some = all_lines[start : start + 128]
            puts = [{"requestPut": {"key": text(json.loads(line)["key"]), "value": text(line)}} for line in some]
            ask("txn", {"success": puts})
        found = {"import, and puts": f"{seconds_of(process.pid) - before:.2f} s"}
        before, key = seconds_of(process.pid), "/"
        while True:
            page = ask("range", {"key": text(key), "range_end": text("0"), "limit": 4096})
            keys = [base64.b64decode(one["key"]).decode() for one in page.get("kvs", [])]  # type: ignore[attr-defined]
            if not keys:
                break
            key = keys[-1] + "\0"
        found["list"] = f"{seconds_of(process.pid) - before:.2f} s"
    finally:
        process.terminate()
        process.wait()
    return found | {"disk after stop": f"{size_mb(home / 'etcd'):.0f} MB"}


def main(args: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lines", type=int, default=300_000)
    parser.add_argument("--dir", type=Path, help="where the data goes; by default the system's folder for such files")
    parser.add_argument("--others", action="store_true", help="measure redb, SQLite and etcd as well")
    parser.add_argument("binaries", nargs="+", metavar="BINARY")
    asked = parser.parse_args(args)
    with tempfile.TemporaryDirectory(dir=asked.dir) as home:
        lines = Path(home) / "files.jsonl"
        write_lines(lines, asked.lines)
        key = json.loads(lines.open(encoding="utf-8").readline())["key"]
        print(f"{asked.lines} lines, {lines.stat().st_size / 1e6:.0f} MB")
        results = [measure(binary, lines, key) for binary in asked.binaries]
        found = [seen for seen, _ in results]
        names = [Path(binary).name for binary in asked.binaries]
        for other in (redb, sqlite, etcd) if asked.others else ():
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
