"""Appends each note that it receives to a file, without an fsync, and then echoes it.

Its arguments are two ports. On the first, a note is a request's path or a WebSocket message. On the second it is a line.
The note `read` is not stored, `mapped` is written through a mapping, and `client` is answered with the client's address.
"""

import base64
import hashlib
import mmap
import os
import sys
import threading
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

NOTES = Path(os.environ.get("QUORATE_VOLUME_DATA") or os.environ["QUORATE_FILES_1"], "notes")
IP = "127.0.0.1"
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


@cache
def notes() -> int:
    """The file stays open, as a log does."""
    return os.open(NOTES, os.O_WRONLY | os.O_APPEND | os.O_CREAT)


@cache
def mapping() -> mmap.mmap:
    with NOTES.with_name("mapped").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        return mmap.mmap(file.fileno(), 0)


def record(note: bytes, client: str) -> bytes:
    if note == b"client":
        return client.encode()
    if note == b"mapped":
        mapping()[0] += 1
    elif note != b"read":
        os.write(notes(), note + b"\n")
    return note


class Lines(StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(record(line.strip(), self.client_address[0]))


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        note = record(self.path[1:].encode(), self.client_address[0])
        self.wfile.write(b"HTTP/1.1 200 -\r\nContent-Length: %d\r\n\r\n%b" % (len(note), note))

    def do_GET(self) -> None:
        if key := self.headers["Sec-WebSocket-Key"]:
            self.serve_websocket(key)
        else:
            self.do_POST()

    def serve_websocket(self, key: str) -> None:
        accept = base64.b64encode(hashlib.sha1((key + WEBSOCKET_GUID).encode()).digest())
        head = b"HTTP/1.1 101 -\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %b\r\n\r\n"
        self.wfile.write(head % accept)
        # The messages are short, and their masks are zeros.
        while header := self.rfile.read(6):
            note = record(self.rfile.read(header[1] & 0x7F), self.client_address[0])
            self.wfile.write(bytes([0x81, len(note)]) + note)
        self.close_connection = True


ThreadingTCPServer.allow_reuse_address = True
threading.Thread(target=ThreadingTCPServer((IP, int(sys.argv[2])), Lines).serve_forever, daemon=True).start()
ThreadingHTTPServer((IP, int(sys.argv[1])), Requests).serve_forever()
