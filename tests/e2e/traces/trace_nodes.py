"""Nodes on loopback, for the tests and the benchmark of traces."""

import http.client
import os
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory

import quorate_harness
from quorate_harness import OwnerConnection, retry

ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "QUORATE_NO_APP_USERS")}
"""Without the caller's collector, proxy and settings. The harness sets the second variable."""


class Node(quorate_harness.Node):
    env = ENVIRONMENT

    def connect(self) -> http.client.HTTPConnection:
        return OwnerConnection(self.http, self.data)

    def request(self, method: str, path: str, body: str | None = None, **headers: str) -> bytes:
        connection = self.connect()
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        content = response.read()
        connection.close()
        assert response.status < 300, (path, response.status, content)
        return content


@contextmanager
def cluster(*members: tuple[str, Mapping[str, str]], flags: Sequence[str] = ()) -> Iterator[list[Node]]:
    """Runs a cluster of binaries, each with its environment variables. The first node is the leader."""
    with TemporaryDirectory() as directory, ExitStack() as running:
        nodes = []
        for index, (binary, variables) in enumerate(members):
            node = running.enter_context(Node(binary, Path(directory) / f"n{index}", *flags))
            nodes.append(node.start(env={**ENVIRONMENT, **variables}))
        nodes[0].run("cluster", "init")
        for node in nodes[1:]:
            node.join(nodes[0])
            nodes[0].retry("cluster", "add", node.id)
        for node in nodes:
            node.retry("reg", "put", "ready", "yes")
            retry(partial(is_connected, node, len(nodes) - 1))
        yield nodes


def is_connected(node: Node, peers: int) -> None:
    assert node.json("status")["links"] == peers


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
