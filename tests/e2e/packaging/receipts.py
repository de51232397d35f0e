"""A server that stores each order as a file and a row. GET lists the orders that have both."""

import os
import sqlite3
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

FILES = Path(os.environ["QUORATE_FILES_1"])
db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS orders (name)")


def receipt(name: str) -> str:
    return f"order {name}\n" * 500


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        names = [name for (name,) in db.execute("SELECT name FROM orders")]
        whole = [name for name in names if (FILES / name).read_text() == receipt(name)]
        self.send_response(200)
        self.end_headers()
        self.wfile.write("\n".join(whole).encode())

    def do_POST(self) -> None:
        name = str(int(self.path[1:]))
        (FILES / name).write_text(receipt(name))
        db.execute("INSERT INTO orders VALUES (?)", [name])
        self.send_response(204)
        self.end_headers()


HTTPServer(("0.0.0.0", 8080), Shop).serve_forever()
