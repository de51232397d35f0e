"""What the tests of the manual's promises share. They need Linux, `sqlite3`, `openssl`, `node` and `etcd`.

QUORATE=BINARY PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/promises
"""

import asyncio
import json
import os
import signal
import sys
import unittest
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from quorate_harness import ROOT, Node, Process, Proxy, form_cluster, free_address, until

# Import this module before those of the other suites, and before the client.
sys.path += [str(ROOT / it) for it in ("tests/e2e/web", "tests/e2e/traces", "runtime-tokio/clients/python")]

import trace_nodes

BINARY = Path(os.environ["QUORATE"]).resolve()


def shell(script: str) -> str:
    """Returns a command for a definition."""
    return json.dumps(["sh", "-c", script])


def words(file: Path) -> list[str]:
    return file.read_text().split() if file.exists() else []


def is_alive(pid: str) -> bool:
    try:
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def status(node: Node) -> Any:
    return node.retry("app", "list")


@contextmanager
def paused(node: Node) -> Iterator[None]:
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(TemporaryDirectory()))
        # Programs append a word for each event, which gives their order without a clock.
        self.events = self.directory / "events"

    def node(self, name: str, *flags: object, **options: Any) -> trace_nodes.Node:
        node = trace_nodes.Node(BINARY, self.directory / name, *flags, listen=free_address())
        return self.enterContext(node.start(**options))

    def cluster(self, names: str, *flags: object) -> list[trace_nodes.Node]:
        """Starts a voter for each letter. The first one leads."""
        nodes = [self.node(name, *flags) for name in names]
        form_cluster(nodes)
        for node in nodes:
            node.retry("reg", "put", "ready", "yes")
        return nodes

    def background(self, name: str, *command: object) -> Process:
        return self.enterContext(Process(self.directory / f"{name}.log").spawn(*command))

    def apply(self, node: Node, *lines: str, flags: Sequence[str] = ()) -> None:
        """Defines the application `shop`."""
        definition = self.directory / "shop.toml"
        definition.write_text("\n".join(['name = "shop"', *lines]))
        node.run("app", "apply", *flags, definition)

    def program(self, event: str = "start") -> str:
        return "run = " + shell(f"echo {event} >> {self.events}; exec sleep infinity")

    def await_event(self, event: str, count: int = 1) -> list[str]:
        until(f"`{event}` has happened {count} times", lambda: words(self.events).count(event) >= count)
        return words(self.events)

    def await_ready(self, node: Node) -> None:
        until("the application is ready", lambda: status(node)["state"] == "ready")


class Tap(Proxy):
    """A proxy that keeps what it forwards."""

    seen = b""

    def to(self, address: str) -> str:
        return f"127.0.0.1:{self.forward(int(address.rpartition(':')[2]))}"

    async def inspect(self, data: bytes) -> None:
        self.seen += data

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                await self.inspect(data)
                writer.write(data)
