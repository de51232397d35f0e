"""What the tests of servers have in common."""

import json
import os
import socket
import sys
import unittest
from contextlib import ExitStack, closing
from functools import cache
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from quorate_harness import ROOT, TARGET, Failure, until
from servers_site import Servers, ip_of, isolate, lan

sys.path.append(str(ROOT / "tests/e2e/stacks"))

from stack_images import build
from stack_site import HOST

BINARY = Path(os.environ["QUORATE"]).resolve()
ERRORS = (Failure, OSError, HTTPException)


@cache
def prepare() -> None:
    """Builds the images while this process still reaches the package repositories, and then isolates it."""
    build("gitea", TARGET / "stack-images")
    isolate()


class ServersCase(unittest.TestCase):
    def start(self, count: int, created: int) -> Servers:
        machines = self.enterContext(lan(f"servers-{self._testMethodName[5:40]}", count))
        self.servers = Servers(machines, BINARY, self.enterContext(ExitStack()))
        for machine in range(1, created + 1):
            self.servers.create(machine)
        self.entry = 1
        return self.servers

    def quorate(self, *words: str | Path, cwd: Path | None = None) -> str:
        said = self.servers.must("quorate", *words, cwd=cwd)
        if os.environ.get("VERBOSE"):
            print("$ quorate", *words, f"\n{said}", flush=True)
        return said

    def refusal(self, *words: str | Path) -> str:
        done = self.servers.attempt("quorate", *words)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        return done.stderr

    def document(self, *words: str) -> Any:
        return json.loads(self.servers.attempt("quorate", "--json", *words).stdout or "{}")

    def request(self, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, bytes]:
        with closing(HTTPSConnection(HOST, context=self.servers.trust)) as connection:
            plain = socket.create_connection((ip_of(self.entry), 443), 45)
            connection.sock = self.servers.trust.wrap_socket(plain, server_hostname=HOST)
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def settle(self, app: str, standbys: int) -> None:
        def is_settled() -> bool:
            status = self.document("app", "status", app)
            copies = [copy["state"] for it in status.get("databases", []) for copy in it["copies"]]
            return status.get("ready") == 1 and copies.count("in_sync") == standbys

        until(f"{app} is ready, with {standbys} standbys", is_settled, 180, interval_s=1)
