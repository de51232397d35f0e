"""Workloads that `targets.py` runs on its machines. Only the ring workload is aware of Quorate.

    workload.py serve FULL|NORMAL [DATABASE]   answers at port 8080; the database is `QUORATE_DATABASE_MAIN` otherwise
    workload.py ring FOLDER                    notes there when it gets a partition, and when it lets one go
    workload.py echo                           sends back what comes at port 8081
    workload.py ping HOST COUNT                prints the seconds of COUNT round trips to an `echo`

Times are those of the monotonic clock, which all machines of a run share.
"""

import os
import socket
import sqlite3
import sys
import time

PORT, ECHO_PORT = 8080, 8081
PAGE = 4096
# `counter` is the first table, and so the second page. Its text can be found there without SQLite.
SCHEMA = f"""
PRAGMA page_size={PAGE};
PRAGMA journal_mode=WAL;
CREATE TABLE counter (value TEXT);
INSERT INTO counter VALUES ('count=000000000000');
CREATE TABLE ballast (id INTEGER PRIMARY KEY, value BLOB);
"""
# A row of `ballast` takes a page.
BALLAST = 4000


class Shop:
    """Each public method is a path of the server, with its arguments: `/commits/100`."""

    def __init__(self, path: str, synchronous: str) -> None:
        self._database = sqlite3.connect(path, isolation_level=None, timeout=10)
        self._database.execute(f"PRAGMA synchronous={synchronous}")
        self._count = int(self.read())

    def _commit(self) -> None:
        self._count += 1
        self._database.execute("UPDATE counter SET value = ?", (f"count={self._count:012}",))

    def read(self) -> str:
        return str(int(self._database.execute("SELECT value FROM counter").fetchall()[0][0].removeprefix("count=")))

    def write(self) -> str:
        """Commits once, and returns the writer's identity and the new count."""
        self._commit()
        return f"{os.environ.get('QUORATE_NODE', 'alone')} {self._count}"

    def commits(self, count: str) -> str:
        """Returns each commit's duration in seconds. A pause between commits keeps them independent."""
        took = []
        for _ in range(int(count)):
            started = time.monotonic()
            self._commit()
            took.append(time.monotonic() - started)
            time.sleep(0.002)
        return " ".join(map(str, took))

    def load(self, rate: str, seconds: str, name: str) -> str:
        """Commits at this rate. Each that has returned is a line, `COUNT TIME`, of this file in the current folder."""
        started = time.monotonic()
        with open(name, "w", buffering=1) as acknowledged:
            for turn in range(int(rate) * int(seconds)):
                time.sleep(max(0, started + turn / int(rate) - time.monotonic()))
                self._commit()
                acknowledged.write(f"{self._count} {time.monotonic()}\n")
        return ""

    def scatter(self, rows: str) -> str:
        """Updates about `rows` rows of `ballast`, spread over the file."""
        last = self._database.execute("SELECT max(id) FROM ballast").fetchall()[0][0]
        chosen = ", ".join(map(str, range(1, last + 1, max(1, last // int(rows)))))
        self._database.execute(f"UPDATE ballast SET value = randomblob({BALLAST}) WHERE id IN ({chosen})")
        return ""


def serve(synchronous: str, path: str | None = None) -> None:
    shop = Shop(path or os.environ["QUORATE_DATABASE_MAIN"], synchronous)
    server = socket.create_server(("", PORT))
    # Serve until killed.
    for client, _ in iter(server.accept, None):
        with client:
            try:
                client.settimeout(1)
                # A TCP health check sends no request.
                if words := client.recv(4096).decode().split():
                    name, *arguments = words[1].strip("/").split("/")
                    answer = getattr(shop, name)(*arguments)
                    client.sendall(f"HTTP/1.0 200 OK\r\nContent-Length: {len(answer)}\r\n\r\n{answer}".encode())
            except (OSError, sqlite3.Error) as error:
                print(repr(error), flush=True)


def ring(folder: str) -> None:
    node = socket.socket(socket.AF_UNIX)
    node.connect(os.environ["QUORATE_RING"])
    with open(f"{folder}/ring-{os.environ['QUORATE_NODE']}.log", "a", buffering=1) as notes:
        for line in node.makefile():
            verb, partition, *_ = line.split()
            notes.write(f"{time.monotonic()} {verb} {partition}\n")
            if verb == "release":
                node.sendall(f"released {partition}\n".encode())


def echo() -> None:
    server = socket.create_server(("", ECHO_PORT))
    print("listens", flush=True)
    client, _ = server.accept()
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while page := client.recv(PAGE, socket.MSG_WAITALL):
        client.sendall(page)


def ping(host: str, count: str) -> None:
    server = socket.create_connection((host, ECHO_PORT))
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for _ in range(int(count)):
        started = time.monotonic()
        server.sendall(bytes(PAGE))
        server.recv(PAGE, socket.MSG_WAITALL)
        print(time.monotonic() - started)
        time.sleep(0.002)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", synchronous, *path]:
            serve(synchronous, *path)
        case ["ring", folder]:
            ring(folder)
        case ["echo"]:
            echo()
        case ["ping", host, count]:
            ping(host, count)
        case _:
            sys.exit(__doc__)
