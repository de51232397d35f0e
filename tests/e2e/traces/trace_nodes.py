"""Nodes on loopback, for the tests and the benchmark of traces."""

import http.client
import json
import os
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

PATIENCE_S = 90.0
"""Limit for things that must happen eventually. It is reached only if a test fails."""
ENVIRONMENT = {"PATH": os.environ["PATH"]}
"""Without the caller's collector, proxy and settings."""

T = TypeVar("T")


def eventually(condition: Callable[[], T]) -> T:
    """Repeats `condition` until it raises no error."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return condition()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.2)


class Node:
    def __init__(self, binary: str, data: Path, variables: Mapping[str, str], flags: Sequence[str]) -> None:
        self._command, self.log = [binary, "--data", str(data), "--json"], data.with_suffix(".log")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [*self._command, "up", "--listen", "127.0.0.1:0", *flags],
                env={**ENVIRONMENT, **variables},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert self.process.stdout
        banner = json.loads(self.process.stdout.readline() or "null")
        assert banner, self.log.read_text()
        self.id: str = banner["node"]
        self.http: str = banner.get("http", "")

    def run(self, *arguments: str, **variables: str) -> list[Any]:
        """Runs a command, and returns the documents that it prints."""
        command, environment = [*self._command, *arguments], ENVIRONMENT | variables
        done = subprocess.run(command, env=environment, capture_output=True, timeout=PATIENCE_S, check=False)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return [json.loads(line) for line in done.stdout.splitlines()]

    def retry(self, *arguments: str) -> list[Any]:
        return eventually(lambda: self.run(*arguments))

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.http, timeout=PATIENCE_S)

    def request(self, method: str, path: str, body: str | None = None, **headers: str) -> bytes:
        connection = self.connect()
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        content = response.read()
        connection.close()
        assert response.status < 300, (path, response.status, content)
        return content

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(PATIENCE_S)


@contextmanager
def cluster(*members: tuple[str, Mapping[str, str]], flags: Sequence[str] = ()) -> Iterator[list[Node]]:
    """Runs a cluster of binaries, each with its environment variables. The first node is the leader."""
    with TemporaryDirectory() as directory, ExitStack() as running:
        nodes = []
        for index, (binary, variables) in enumerate(members):
            usage = subprocess.run([binary, "up", "--help"], capture_output=True, text=True, check=True).stdout
            listener = ["--http", "127.0.0.1:0"] if "--http" in usage else []
            nodes.append(Node(binary, Path(directory) / f"n{index}", variables, [*listener, *flags]))
            running.callback(nodes[-1].stop)
        nodes[0].run("cluster", "init")
        for node in nodes[1:]:
            node.run("join", nodes[0].run("invite", node.id)[0]["ticket"])
            nodes[0].retry("cluster", "add", node.id)
        for node in nodes:
            node.retry("reg", "put", "ready", "yes")
            eventually(partial(is_connected, node, len(nodes) - 1))
        yield nodes


def is_connected(node: Node, peers: int) -> None:
    assert node.run("status")[0]["links"] == peers


@contextmanager
def collector(
    receive: Callable[[BaseHTTPRequestHandler, bytes], None], tls: ssl.SSLContext | None = None
) -> Iterator[str]:
    """Runs an HTTP server that passes each export to `receive` and accepts it. Gives its URL."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            receive(self, self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def handle(self) -> None:
            try:
                super().handle()
            except ConnectionError:
                pass  # The node was killed, or has given up.

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        server.shutdown()
