"""Quorate nodes, and meshes and clusters of them."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any, Self

from .owner import owner_headers
from .ports import free_port
from .process import Process, attempt, checked, run
from .waiting import TIMEOUT_S, Failure, retry, until

ANY_PORT = "127.0.0.1:0"
# What `up --json` prints once the node serves.
BANNER = re.compile(rb'^\{.*"listens".*\}$', re.MULTILINE)
# Tests count entries and compare digests, which a write in the background would disturb.
os.environ.setdefault("QUORATE_NO_AUTO_NAME", "true")
# The tests' programs write to the tests' own directories.
os.environ.setdefault("QUORATE_NO_APP_USERS", "true")


@cache
def _serves_http(binary: str | Path) -> bool:
    """The earliest releases have no `--http`."""
    return "--http <" in run(binary, "up", "--help")


class Node(Process):
    """A data directory, and the node that runs on it. Commands also work while it is stopped.

    By default each start takes new ports. With `free_address()` as `listen` or `http`, that address stays.
    """

    env: Mapping[str, str] | None = None
    """The environment of the node and of its commands. By default they inherit it."""
    timeout_s: float = TIMEOUT_S
    """Limit for a start, and for each command."""

    def __init__(
        self, binary: str | Path, data: Path, *flags: object, listen: str = ANY_PORT, http: str = ANY_PORT
    ) -> None:
        super().__init__(data.with_name(f"{data.name}.log"))
        self.binary = binary
        self.data = data
        self.flags = flags
        self._listen = listen
        self._http = http
        # Each start sets these.
        self.id = ""
        self.address = ""
        self.http = ""

    @property
    def headers(self) -> dict[str, str]:
        """Makes an HTTP request the owner's, until the node restarts."""
        return owner_headers(self.data)

    def command(self, *arguments: object) -> list[str]:
        return [*map(str, (self.binary, "--data", self.data, *arguments))]

    def up_command(self, subcommand: str = "up") -> list[str]:
        http = ["--http", self._http] if _serves_http(self.binary) else []
        return self.command(*subcommand.split(), "--listen", self._listen, *http, *self.flags)

    def start(self, *flags: object, subcommand: str = "up", wrapper: Sequence[str] = (), **options: Any) -> Self:
        """Starts the node and waits until it serves. `wrapper` is a program that runs it, such as a profiler."""
        options.setdefault("env", self.env)
        offset = self.log.stat().st_size if self.log.exists() else 0
        self.spawn(*wrapper, *self.up_command(subcommand), *flags, "--json", **options)

        def find_banner() -> re.Match[bytes] | None:
            if not self.is_running():
                raise Failure(f"node {self.data.name} exited with {self.process.returncode}")
            return BANNER.search(self.log.read_bytes(), offset)

        try:
            found = until(f"node {self.data.name} serves", find_banner, self.timeout_s, interval_s=0.01)
        except Failure as failure:
            self.kill()
            failure.add_note(self.log_tail())
            raise
        banner = json.loads(found[0])
        self.id = banner["node"]
        self.address = banner["listens"]
        self.http = banner.get("http") or ""
        return self

    def restart(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.stop(how)
        self.start()

    def attempt(self, *arguments: object, **options: Any) -> subprocess.CompletedProcess[bytes]:
        """Runs a command that may fail."""
        options.setdefault("env", self.env)
        options.setdefault("timeout", self.timeout_s)
        return attempt(*self.command(*arguments), **options)

    def succeeds(self, *arguments: object) -> bool:
        return self.attempt(*arguments).returncode == 0

    def output(self, *arguments: object, **options: Any) -> bytes:
        """Runs a command, and raises `CommandError` if it fails. So do the following methods."""
        return checked(self.attempt(*arguments, **options))

    def run(self, *arguments: object, **options: Any) -> str:
        return self.output(*arguments, **options).decode()

    def text(self, *arguments: object) -> str:
        """Returns a command's output without the surrounding white space."""
        return self.run(*arguments).strip()

    def documents(self, *arguments: object, **options: Any) -> list[Any]:
        """Returns all JSON documents that a command prints."""
        return [json.loads(line) for line in self.output("--json", *arguments, **options).splitlines()]

    def json(self, *arguments: object, **options: Any) -> Any:
        """Returns the last JSON document that a command prints."""
        return self.documents(*arguments, **options)[-1]

    def retry(self, *arguments: object) -> Any:
        """Like `json`, but repeats the command until it succeeds."""
        return retry(partial(self.json, *arguments))

    def join(self, member: "Node") -> None:
        """Joins the mesh of `member`."""
        self.run("join", member.text("invite", self.text("id")))


def form_mesh(nodes: Sequence[Node]) -> None:
    """Joins running nodes to the first one's mesh, and waits until each knows all."""
    for node in nodes[1:]:
        node.join(nodes[0])
    active = f"{len(nodes)} active"
    until("all nodes are members", lambda: all(active in node.run("status") for node in nodes))


def form_cluster(nodes: Sequence[Node]) -> None:
    """Makes running nodes the voters of a new cluster, which the first one leads."""
    nodes[0].run("cluster", "init")
    for node in nodes[1:]:
        node.join(nodes[0])
        nodes[0].run("cluster", "add", node.id)


class DevCluster(Process):
    """The nodes `n1`, `n2` and `n3` under `quorate dev`."""

    def __init__(self, binary: str | Path, directory: Path) -> None:
        super().__init__(directory / "dev.log")
        self.port = free_port(14)
        self.urls = [f"http://127.0.0.1:{self.port + 10 + n}" for n in (1, 2, 3)]
        self.directory = directory / "dev"
        self._command = [binary, "dev", "--dir", self.directory, "--port", self.port]

    def start(self) -> None:
        self.spawn(*self._command)
        self.wait_until_ready()

    def dev(self, *arguments: str) -> str:
        """Runs a subcommand of `quorate dev`, or a command on the node that the first argument names."""
        return run(*self._command, *arguments).strip()

    def wait_until_ready(self) -> None:
        for node in ("n1", "n2", "n3"):
            retry(partial(self.dev, node, "reg", "put", "ready", "yes"))
