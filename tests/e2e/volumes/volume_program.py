"""A file server with an SQLite index, which never calls fsync. Its argument is its port."""

import hashlib
import json
import os
import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HOME = Path(os.environ["QUORATE_VOLUME_DATA"])
PIECE_BYTES = 1 << 20


def query(statement: str, *values: str) -> list[str]:
    with closing(sqlite3.connect(HOME / "index.db", isolation_level=None, timeout=60)) as database:
        database.executescript("PRAGMA synchronous=OFF; CREATE TABLE IF NOT EXISTS files (name PRIMARY KEY)")
        return [name for (name,) in database.execute(statement, values)]


def digest(name: str) -> str:
    try:
        with (HOME / name).open("rb") as file:
            return hashlib.file_digest(file, "sha1").hexdigest()
    except OSError as error:
        return str(error)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self, status: int, body: bytes) -> None:
        self.wfile.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body))

    def do_PUT(self) -> None:
        name = self.path[1:]
        left = int(self.headers["Content-Length"])
        try:
            with (HOME / name).open("wb") as file:
                while left and (piece := self.rfile.read(min(left, PIECE_BYTES))):
                    left -= len(piece)
                    file.write(piece)
        except OSError as error:
            self.rfile.read(left)
            (HOME / name).unlink(missing_ok=True)
            return self.answer(507, str(error).encode())
        if not left:
            query("INSERT OR IGNORE INTO files VALUES (?)", name)
            self.answer(200, b"ok")
        return None

    def do_POST(self) -> None:
        with (HOME / self.path[1:]).open("ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.answer(200, b"ok")

    def do_DELETE(self) -> None:
        query("DELETE FROM files WHERE name = ?", self.path[1:])
        (HOME / self.path[1:]).unlink()
        self.answer(200, b"ok")

    def do_GET(self) -> None:
        if self.path != "/":
            return self.answer(200, (HOME / self.path[1:]).read_bytes())
        return self.answer(200, json.dumps({it: digest(it) for it in query("SELECT name FROM files")}).encode())


ThreadingHTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
