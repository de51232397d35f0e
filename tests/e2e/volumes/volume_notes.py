"""Appends each note that it receives to a file, without an fsync, and then echoes it.

Its arguments are two ports. On the first, a note is a request's path or a WebSocket message. On the second it is a line.
"""

import base64
import hashlib
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

NOTES = Path(os.environ["QUORATE_VOLUME_DATA"], "notes")
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def record(note: bytes) -> bytes:
    with NOTES.open("ab") as file:
        file.write(note + b"\n")
    return note


class Lines(StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(record(line.strip()))


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        note = record(self.path[1:].encode())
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
            note = record(self.rfile.read(header[1] & 0x7F))
            self.wfile.write(bytes([0x81, len(note)]) + note)
        self.close_connection = True


ThreadingTCPServer.allow_reuse_address = True
threading.Thread(target=ThreadingTCPServer(("", int(sys.argv[2])), Lines).serve_forever, daemon=True).start()
ThreadingHTTPServer(("", int(sys.argv[1])), Requests).serve_forever()
