#!/usr/bin/env python3
"""A web application with an SQLite database, for the tests of the ingress: notes.py PORT DATABASE."""

import http.client
import json
import os
import sqlite3
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

LAST_CHUNK = b"\r\n0\r\n\r\n"
VERSION = Path("version").read_text()
vars(http.client)["_MAXHEADERS"] = 1000


def query(statement: str, *values: object) -> list[tuple[object, ...]]:
    with closing(sqlite3.connect(sys.argv[2], timeout=30, isolation_level=None)) as database:
        return database.execute(statement, values).fetchall()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def reply(self, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle_expect_100(self) -> bool:
        if self.path == "/private":
            self.send_error(401)
            return False
        return super().handle_expect_100()

    def do_POST(self) -> None:
        if self.path == "/too-large":
            self.send_error(413)
            return
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/notes":
            query("INSERT INTO notes VALUES (?)", body.decode())
        elif self.path == "/slow":
            time.sleep(float(body))
        self.reply(len(body))

    def do_GET(self) -> None:
        if self.path == "/notes":
            self.reply([text for (text,) in query("SELECT text FROM notes")])
        elif self.path == "/search":
            words = self.rfile.read(int(self.rfile.readline(), 16))
            # The next request may follow on this connection.
            assert self.rfile.read(len(LAST_CHUNK)) == LAST_CHUNK
            self.reply(words.decode())
        elif self.path == "/cookies":
            self.send_response(204)
            for number in range(500):
                self.send_header("Set-Cookie", f"c{number}=")
            self.end_headers()
        elif self.path == "/hints":
            self.wfile.write(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n")
            time.sleep(0.2)
            self.reply("page")
        elif self.path == "/coded":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n1\r\nx" + LAST_CHUNK)
        elif self.path == "/large":
            self.reply("x" * (20 << 20))
        elif self.path == "/echo":
            self.send_response(101)
            self.send_header("Connection", "Upgrade")
            self.send_header("Upgrade", "websocket")
            self.end_headers()
            while line := self.rfile.readline():
                self.wfile.write(line)
            self.close_connection = True
        elif self.path == "/events":
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.end_headers()
            self.wfile.write(b"data: first\n\n")
            self.rfile.read(1)
            self.close_connection = True
        else:
            key = os.environ.get("KEY_FILE")
            self.reply(
                {
                    "version": VERSION,
                    "port": int(sys.argv[1]),
                    "path": self.path,
                    "node": os.environ["QUORATE_NODE"],
                    "password": os.environ.get("PASSWORD"),
                    "key": key and Path(key).read_text(),
                    "headers": {name.lower(): value for name, value in self.headers.items()},
                }
            )


class Server(ThreadingHTTPServer):
    request_queue_size = 512


if sys.argv[2:]:
    query("PRAGMA journal_mode=WAL")
    query("CREATE TABLE IF NOT EXISTS notes (text)")
Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
