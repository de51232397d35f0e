"""Prints its argument, and then commits and logs an order every second."""

import os
import sqlite3
import sys
import time

if __name__ == "__main__":
    database = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None)
    database.execute("CREATE TABLE IF NOT EXISTS orders (at)")
    print(sys.argv[1], flush=True)
    while True:
        order = database.execute("INSERT INTO orders VALUES (?)", (time.time(),)).lastrowid
        print(f"order {order} stored", flush=True)
        time.sleep(1)
