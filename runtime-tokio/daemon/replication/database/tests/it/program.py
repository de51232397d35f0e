"""An ordinary SQLite program that executes one command per input line and prints each result.

`write FIRST COUNT` inserts rows, one per commit, and prints each row's number once its commit has returned.
`reconnect` closes the connection and opens a new one, without reading from it. Any other line is SQL.
The second argument is the lock timeout in seconds.
"""

import sqlite3
import sys


def main() -> None:
    database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=float(sys.argv[2]))
    for line in sys.stdin:
        words = line.split()
        if words[0] == "reconnect":
            database.close()
            database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=float(sys.argv[2]))
            print(flush=True)
            continue
        if words[0] == "write":
            for number in range(int(words[1]), int(words[1]) + int(words[2])):
                database.execute("INSERT INTO t VALUES (?, ?)", (number, f"row {number} " * 200))
                print(number, flush=True)
            continue
        try:
            rows = database.execute(line).fetchall()
            print("; ".join(" ".join(map(str, row)) for row in rows), flush=True)
        except sqlite3.Error as error:
            print("error:", error, flush=True)


main()
