"""An ordinary program with an SQLite database: it does what each line of its input says, and answers each.

`write FIRST COUNT` adds rows, each a commit of its own, and names each once it was told that it is committed.
`reconnect` closes the connection, and makes one that reads nothing yet. Anything else is SQL. It waits for locks
as long as it is told to, in seconds.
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
