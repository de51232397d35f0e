"""Which replies through the ingress wait for the replicas."""

import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from quorate_harness import TIMEOUT_S, until
from volume_case import Case
from volume_site import CONNECTION_ERRORS, HOST, HTTP, PORT, ip_of

LISTEN, LINES_PORT = 2222, 12222
PROGRAM = [sys.executable, str(Path(__file__).with_name("volume_notes.py")), str(PORT), str(LINES_PORT)]
UPGRADE = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: " + "A" * 22 + "=="
)
KINDS = ("GET", "POST", "WebSocket", "TCP")


def receive(connection: socket.socket, ending: bytes) -> None:
    received = b""
    while not received.endswith(ending):
        piece = connection.recv(4096)
        if not piece:
            raise ConnectionError(f"closed after {received!r}")
        received += piece


class Replies(Case):
    def serve(self, *lines: str) -> int:
        tcp = f"tcp = [{{ listen = {LISTEN}, port = {LINES_PORT} }}]"
        self.site.apply(PROGRAM, ['ttl = "8s"', 'volume.data = { path = "data", copies = 3 }', HTTP, tcp, *lines])
        primary = self.site.settled()
        for machine in self.lan.machines:
            until("it answers", partial(self.site.ask, machine, "POST", "/up"), tolerate=CONNECTION_ERRORS)
        return primary

    def connect(self, machine: int, kind: str) -> tuple[socket.socket, Callable[[bytes], bytes]]:
        """Returns a connection through a machine's ingress, and the function that encodes a note for it."""
        address = (ip_of(machine), LISTEN if kind == "TCP" else 80)
        connection = self.enterContext(socket.create_connection(address, TIMEOUT_S))
        if kind == "TCP":
            return connection, lambda note: note + b"\n"
        if kind == "WebSocket":
            connection.sendall(f"GET / HTTP/1.1\r\nHost: {HOST}\r\n{UPGRADE}\r\n\r\n".encode())
            receive(connection, b"\r\n\r\n")
            return (connection, lambda note: bytes([0x81, 0x80 | len(note), 0, 0, 0, 0]) + note)
        request = f"{kind} /%b HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 0\r\n\r\n".encode()
        return connection, lambda note: request % note

    def waits(self, machine: int, kind: str, replica: int) -> bool:
        """Returns whether the reply to a note is held back while a replica is paused."""
        connection, encode = self.connect(machine, kind)
        # A write beside a commit would itself wait.
        time.sleep(1.5)
        self.lan.pause(replica)
        connection.sendall(encode(b"note"))
        connection.settimeout(2)
        try:
            receive(connection, b"note")
        except TimeoutError:
            is_held = True
        else:
            is_held = False
        self.lan.resume(replica)
        if is_held:
            connection.settimeout(TIMEOUT_S)
            receive(connection, b"note")
        self.site.settled()
        return is_held

    def assert_waiting(self, primary: int, kinds: list[str]) -> None:
        # Pausing the cluster's leader would delay everything.
        standbys = set(self.lan.machines) - {primary}
        replica = min(standbys - {self.site.leader()})
        for machine in (primary, *standbys - {replica}):
            self.assertEqual([kind for kind in KINDS if self.waits(machine, kind, replica)], kinds)

    def test_by_default_all_but_a_get_waits(self) -> None:
        self.assert_waiting(self.serve(), ["POST", "WebSocket", "TCP"])
        self.assertIn("an fsync or a reply through the ingress (except to GET", self.site.status_text(1))

    def test_with_all_a_get_waits_too(self) -> None:
        self.assert_waiting(self.serve('sync_replies = "all"'), list(KINDS))
        self.assertIn("an fsync or any reply through the ingress", self.site.status_text(1))

    def test_with_off_nothing_waits(self) -> None:
        self.assert_waiting(self.serve('sync_replies = "off"'), [])
        self.assertIn("none that preceded an fsync", self.site.status_text(1))
        self.assertNotIn("reply", self.site.status_text(1))

    def test_an_answered_message_survives_its_machine(self) -> None:
        tcp = f"tcp = [{{ listen = {LISTEN}, port = {LINES_PORT} }}]"
        primary = self.start(HTTP, tcp, program=PROGRAM)
        for kind in ("WebSocket", "TCP"):
            note = kind.encode()
            connection, encode = self.connect(self.site.other_than(primary), kind)
            connection.sendall(encode(note))
            receive(connection, note)
            self.site.kill(primary)
            notes = self.site.mount_point(self.site.await_takeover(primary)) / "notes"
            self.assertEqual(notes.read_bytes().splitlines()[-1], note)
            self.site.start(primary)
            primary = self.site.settled()
