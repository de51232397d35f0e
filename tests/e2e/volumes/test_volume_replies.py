"""Which replies through the ingress wait for the replicas, for how long, and whom the program sees."""

import os
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from quorate_harness import TIMEOUT_S, run, until
from volume_case import Case
from volume_site import CONNECTION_ERRORS, FILE_SERVER, HOST, HTTP, PORT, ip_of

LISTEN, LINES_PORT = 2222, 12222
PROGRAM = [sys.executable, str(Path(__file__).with_name("volume_notes.py")), str(PORT), str(LINES_PORT)]
UPGRADE = (
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: " + "A" * 22 + "=="
)
VOLUME = 'volume.data = { path = "data", copies = 3 }'
KINDS = ("GET", "POST", "WebSocket", "TCP")


def receive(connection: socket.socket, ending: bytes) -> None:
    received = b""
    while not received.endswith(ending):
        piece = connection.recv(4096)
        if not piece:
            raise ConnectionError(f"closed after {received!r}")
        received += piece


class Replies(Case):
    def serve(self, *lines: str, data: str = VOLUME) -> int:
        tcp = f"tcp = [{{ listen = {LISTEN}, port = {LINES_PORT} }}]"
        self.site.apply(PROGRAM, ['ttl = "15s"', data, HTTP, tcp, *lines])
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

    def waits(self, machine: int, kind: str, *replicas: int, note: bytes = b"note") -> bool:
        """Returns whether the reply to a note is held back while these replicas are paused."""
        connection, encode = self.connect(machine, kind)
        # A write beside a commit would itself wait.
        time.sleep(1.5)
        for replica in replicas:
            self.lan.pause(replica)
        connection.sendall(encode(note))
        connection.settimeout(2)
        try:
            receive(connection, note)
        except TimeoutError:
            is_held = True
        else:
            is_held = False
        for replica in replicas:
            self.lan.resume(replica)
        if is_held:
            connection.settimeout(TIMEOUT_S)
            receive(connection, note)
        self.site.settled()
        return is_held

    def assert_waiting(self, primary: int, kinds: list[str]) -> None:
        # Pausing the cluster's leader would delay everything.
        standbys = set(self.lan.machines) - {primary}
        replica = min(standbys - {self.site.leader()})
        for machine in (primary, *standbys - {replica}):
            self.assertEqual([kind for kind in KINDS if self.waits(machine, kind, replica)], kinds)

    def test_by_default_every_reply_waits(self) -> None:
        self.assert_waiting(self.serve(), list(KINDS))
        self.assertIn("an fsync or a reply through Quorate\n", self.site.status_text(1))

    def test_with_writes_a_get_does_not_wait(self) -> None:
        self.assert_waiting(self.serve('sync_replies = "writes"'), ["POST", "WebSocket", "TCP"])
        self.assertIn("a reply through Quorate (except to GET", self.site.status_text(1))

    def test_only_unflushed_data_holds_a_reply_also_in_a_mapping(self) -> None:
        primary = self.serve()
        replica = min(set(self.lan.machines) - {primary, self.site.leader()})
        self.assertFalse(self.waits(primary, "GET", replica, note=b"read"))
        self.site.ask(primary, "GET", "/mapped")
        connection, encode = self.connect(primary, "TCP")
        # A page that has been committed, but not yet written to its place, must notice the next store.
        connection.sendall(encode(b"mapped"))
        receive(connection, b"mapped")
        self.lan.pause(replica)
        connection.sendall(encode(b"mapped"))
        connection.settimeout(2)
        self.assertRaises(TimeoutError, receive, connection, b"mapped")

    def test_a_reply_waits_for_files_that_are_still_open(self) -> None:
        primary = self.serve(data='files = ["data"]')
        standbys = set(self.lan.machines) - {primary}
        self.assertFalse(self.waits(primary, "GET", *standbys, note=b"read"))
        self.assertEqual([kind for kind in KINDS if self.waits(primary, kind, *standbys)], list(KINDS))
        self.assertIn("nor made before a reply through Quorate", self.site.status_text(1))

    def test_a_program_on_loopback_sees_no_client_there(self) -> None:
        primary = self.serve()
        for machine in self.lan.machines:
            self.assertEqual(self.site.ask(machine, "GET", "/client").decode(), ip_of(primary))
            connection, encode = self.connect(machine, "TCP")
            connection.sendall(encode(b"client"))
            self.assertEqual(connection.recv(4096).decode(), ip_of(primary))

    def test_on_a_slow_link_the_uploader_waits_and_not_the_others(self) -> None:
        self.site.apply(FILE_SERVER, ['ttl = "15s"', VOLUME, HTTP])
        primary = self.site.settled()
        self.put(primary, "page")
        with self.lan.inside(primary):
            run(
                "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "20mbit", "burst", "32kb", "latency", "20ms"
            )

        began = time.monotonic()
        waits = []
        with ThreadPoolExecutor(1) as pool:
            upload = pool.submit(self.site.ask, primary, "PUT", "/film", os.urandom(12_000_000), 4 * TIMEOUT_S)
            while not upload.done():
                asked = time.monotonic()
                self.site.ask(primary, "GET", "/page")
                self.site.ask(primary, "PUT", "/comment", b"nice")
                waits.append(time.monotonic() - asked)
        upload.result()
        self.assertLess(max(waits), (time.monotonic() - began) / 8)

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
