"""A web server that knows nothing of replication. POST records an order in SQLite, and GET counts the orders."""

import os
import sqlite3
from http.server import BaseHTTPRequestHandler, HTTPServer

db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS orders (item)")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        db.execute("INSERT INTO orders VALUES (?)", (self.path,))
        self.send_response(204)
        self.end_headers()

    def do_GET(self) -> None:
        (count,) = db.execute("SELECT count(*) FROM orders").fetchone()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{count} orders\n".encode())


HTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
