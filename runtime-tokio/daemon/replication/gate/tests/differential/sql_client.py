"""A random SQL workload that is unaware of replication.

    sql_client.py create DATABASE SEED                        creates the database
    sql_client.py work DATABASE SEED NAME STEPS SYNCHRONOUS   writes to it, concurrently with other workers
    sql_client.py finish DATABASE                             commits once more, and prints the digest of all rows
    sql_client.py digest DATABASE                             prints the digest of all rows

A worker counts its commits in the table `ledger`. Periodically it prints `snapshot`, reads the path of a copy of the
replica, and checks that the copy is intact and has every commit that was acknowledged to it.

SQLITE_LIBRARY names the shared library to use; the default is the system's.
"""

import ctypes
import hashlib
import os
import random
import sys

LIBRARY = ctypes.CDLL(os.environ.get("SQLITE_LIBRARY") or "libsqlite3.so.0")
LIBRARY.sqlite3_errmsg.restype = ctypes.c_char_p
ROW = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.POINTER(ctypes.c_char_p), ctypes.c_void_p)
BUSY, IO_ERROR = 5, 10
CHUNK_SIZE = 6


class Failed(Exception):
    """A statement failed because of a lock or a refused commit."""


class Connection:
    def __init__(self, path: str) -> None:
        self.handle = ctypes.c_void_p()
        assert LIBRARY.sqlite3_open(path.encode(), ctypes.byref(self.handle)) == 0
        LIBRARY.sqlite3_busy_timeout(self.handle, 30_000)

    def run(self, sql: str) -> list[bytes]:
        """Returns the first column of each row."""
        rows: list[bytes] = []

        def add(_data: int, _count: int, values: list[bytes], _names: int) -> int:
            rows.append(values[0])
            return 0

        code = LIBRARY.sqlite3_exec(self.handle, sql.encode(), ROW(add), None, None)
        message = LIBRARY.sqlite3_errmsg(self.handle).decode()
        if code in (BUSY, IO_ERROR):
            raise Failed(message)
        assert code == 0, f"{sql}: {message}"
        return rows

    def close(self) -> None:
        assert LIBRARY.sqlite3_close(self.handle) == 0


class Worker:
    def __init__(self, path: str, seed: str, name: str, synchronous: str) -> None:
        self.path, self.name = path, name
        self.synchronous = ["FULL", "NORMAL", "OFF"] if synchronous == "ANY" else [synchronous]
        self.random = random.Random(f"{seed} {name}")
        # All workers share this probability, so that at times no connection is open.
        self.closes = random.Random(seed).choice([0.02, 0.3, 1.0])
        self.connection: Connection | None = None
        self.acknowledged = 0

    def connect(self) -> Connection:
        connection, choice = Connection(self.path), self.random.choice
        connection.run(
            f"""PRAGMA synchronous={choice(self.synchronous)}; PRAGMA cache_size={choice([2, 10, 10, 2000])};
            PRAGMA wal_autocheckpoint={choice([20, 200, 1000])}; PRAGMA mmap_size={choice([0, 1 << 24])};
            PRAGMA journal_size_limit={choice([-1, -1, -1, 0])}"""
        )
        if self.random.random() < 0.2:
            LIBRARY.sqlite3_file_control(connection.handle, b"main", CHUNK_SIZE, ctypes.byref(ctypes.c_int(1 << 18)))
        return connection

    def statement(self) -> str:
        choice = self.random.choice
        rows, size = choice([1, 1, 5, 40, 150]), choice([10, 300, 900, 3000])
        some = f"id IN (SELECT id FROM t ORDER BY (id * {self.random.randrange(1, 9973)}) % 1009 LIMIT {rows})"
        numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})"
        insert = f"{numbers} INSERT INTO t(k, v) SELECT random(), randomblob({size}) FROM n"
        update = f"UPDATE t SET k = random(), v = randomblob({size}) WHERE {some}"
        latest = f"UPDATE t SET v = randomblob(length(v)) WHERE id > (SELECT max(id) FROM t) - {rows}"
        trim = "DELETE FROM t WHERE id NOT IN (SELECT id FROM t ORDER BY id DESC LIMIT 100)"
        return choice([insert, f"{insert}; {latest}", update, f"DELETE FROM t WHERE {some}", trim])

    def body(self, connection: Connection, depth: int) -> None:
        for _ in range(self.random.randint(1, 3)):
            if depth < 2 and self.random.random() < 0.4:
                connection.run(f"SAVEPOINT s{depth}")
                self.body(connection, depth + 1)
                if self.random.random() < 0.7:
                    connection.run(f"ROLLBACK TO s{depth}")
                connection.run(f"RELEASE s{depth}")
            else:
                connection.run(self.statement())

    def transaction(self, connection: Connection) -> None:
        connection.run("BEGIN IMMEDIATE")
        self.body(connection, 0)
        if self.random.random() < 0.01:
            # More than the capture keeps in memory.
            connection.run("REPLACE INTO large VALUES (1, randomblob(9000000)); DELETE FROM large")
        if self.random.random() < 0.1:
            connection.run("ROLLBACK")
            return
        connection.run(f"REPLACE INTO ledger VALUES ({self.name}, {self.acknowledged + 1}); COMMIT")
        self.acknowledged += 1
        if self.random.random() < 0.2:
            self.check_replica()

    def check_replica(self) -> None:
        print("snapshot", flush=True)
        replica = Connection(sys.stdin.readline().strip())
        assert replica.run("PRAGMA integrity_check") == [b"ok"]
        replicated = int(replica.run(f"SELECT total(commits) FROM ledger WHERE worker = {self.name}")[0][:-2])
        assert replicated == self.acknowledged, f"{self.acknowledged} acknowledged, {replicated} on the replica"
        replica.close()

    def step(self) -> None:
        connection = self.connection = self.connection or self.connect()
        kind = self.random.random()
        try:
            if kind < 0.7:
                self.transaction(connection)
            elif kind < 0.92:
                mode = self.random.choice(["PASSIVE", "FULL", "RESTART", "TRUNCATE"])
                connection.run(f"PRAGMA wal_checkpoint({mode})")
            else:
                connection.run(self.random.choice(["VACUUM", "PRAGMA incremental_vacuum", "SELECT count(v) FROM t"]))
        except Failed as failure:
            print(failure, flush=True)
            if not LIBRARY.sqlite3_get_autocommit(connection.handle):
                connection.run("ROLLBACK")
        if self.random.random() < self.closes:
            connection.close()
            self.connection = None


def create(path: str, seed: str) -> None:
    choice = random.Random(f"{seed} schema").choice
    connection = Connection(path)
    connection.run(
        f"""PRAGMA synchronous=OFF; PRAGMA page_size={choice([512, 1024, 4096, 4096, 16384, 65536])};
        PRAGMA auto_vacuum={choice([0, 1, 2])}; PRAGMA journal_mode=WAL;
        CREATE TABLE t (id INTEGER PRIMARY KEY, k, v); CREATE INDEX by_k ON t (k);
        CREATE TABLE large (id INTEGER PRIMARY KEY, v); CREATE TABLE ledger (worker INTEGER PRIMARY KEY, commits)"""
    )
    print(connection.run("SELECT sqlite_version()")[0].decode())
    connection.close()


def digest(connection: Connection) -> None:
    assert connection.run("PRAGMA integrity_check") == [b"ok"]
    rows = connection.run("SELECT id || ' ' || k || ' ' || hex(v) FROM t; SELECT worker || ' ' || commits FROM ledger")
    print(len(rows), hashlib.sha256(b"\n".join(rows)).hexdigest(), flush=True)


def main() -> None:
    command, path, *arguments = sys.argv[1:]
    if command == "create":
        create(path, arguments[0])
    elif command == "work":
        worker = Worker(path, arguments[0], arguments[1], arguments[3])
        for _ in range(int(arguments[2])):
            worker.step()
    else:
        connection = Connection(path)
        if command == "finish":
            connection.run("PRAGMA synchronous=OFF; REPLACE INTO ledger VALUES (-1, 1)")
        digest(connection)


main()
