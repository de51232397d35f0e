"""The application: `PUT /N` stores upload N and commits row N, and `GET /` returns all rows and uploads."""

import json
import os
import sqlite3
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

UPLOADS = Path(os.environ["QUORATE_FILES_1"])
database = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
database.execute("CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY, v TEXT)")


class Handler(BaseHTTPRequestHandler):
    def log_message(self, format: str, *args: object) -> None:
        pass

    def reply(self, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self) -> None:
        value = self.rfile.read(int(self.headers["Content-Length"])).decode()
        (UPLOADS / self.path[1:]).write_text(value)
        database.execute("INSERT OR REPLACE INTO t VALUES (?, ?)", (int(self.path[1:]), value))
        self.reply(None)

    def do_GET(self) -> None:
        rows = {str(n): value for n, value in database.execute("SELECT n, v FROM t")}
        self.reply([rows, {path.name: path.read_text(errors="replace") for path in UPLOADS.iterdir()}])


HTTPServer(("127.0.0.1", int(os.environ["APP_PORT"])), Handler).serve_forever()
