"""A node that requires a token on each of its listeners."""

import base64
import json
from collections.abc import Sequence
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from quorate_harness import TIMEOUT_S, Node, free_address


class Request(NamedTuple):
    listener: str
    method: str
    path: str
    body: object = None
    content_type: str = "application/json"


def b64(text: str | bytes) -> str:
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


class Guarded(Node):
    def __init__(self, binary: Path, data: Path) -> None:
        self.listeners = {name: free_address() for name in ("http", "etcd", "consul")}
        flags = ["--etcd", self.listeners["etcd"], "--consul", self.listeners["consul"], "--apps"]
        super().__init__(binary, data, *flags, http=self.listeners["http"])

    def open(self, wrapper: Sequence[str] = ()) -> None:
        self.start(wrapper=wrapper)
        self.retry("cluster", "init")

    def connect(self, request: Request, token: str) -> HTTPConnection:
        """Sends a request. The caller reads as much of the response as it needs."""
        headers = {"Content-Type": request.content_type}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        body = request.body if isinstance(request.body, bytes | None) else json.dumps(request.body).encode()
        connection = HTTPConnection(self.listeners[request.listener], timeout=TIMEOUT_S)
        connection.request(request.method, request.path, body, headers)
        return connection

    def ask(self, request: Request, token: str) -> tuple[int, bytes]:
        connection = self.connect(request, token)
        try:
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()
