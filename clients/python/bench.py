"""What the binding adds to the plain SQL calls. Usage: bench.py ROUNDS"""

import asyncio
import os
import sqlite3
import sys
from collections import defaultdict
from statistics import median
from time import perf_counter

import highwater_db


async def main(server: str, rounds: int) -> None:
    db = highwater_db.open(f"{server}/v1/stream/bench/python")
    db.executescript("PRAGMA synchronous=NORMAL; CREATE TABLE t (x)")
    times = defaultdict(list)
    # All variants alternate on one connection, so that drift and caches affect them alike.
    for number in range(rounds * 6):
        methods = (sqlite3.Connection, highwater_db.Connection)[number % 2]
        wait = ("SQL", "synced", "asynced")[number % 3]
        begun = perf_counter()
        methods.execute(db, "INSERT INTO t VALUES (randomblob(200))")
        methods.commit(db)
        committed = perf_counter()
        if wait == "SQL":
            sqlite3.Connection.execute(db, "SELECT highwater_synced(?)", [db.path]).fetchone()
        elif wait == "synced":
            db.synced()
        else:
            await db.asynced()
        times[wait].append(perf_counter() - committed)
        times[("plain", "commit")[number % 2]].append(committed - begun)
    db.close()
    for name, base in [("commit", "plain"), ("synced", "SQL"), ("asynced", "SQL")]:
        plain, bound = median(times[base]) * 1e6, median(times[name]) * 1e6
        print(f"Python {name}: median {plain:.0f} µs, binding {bound - plain:+.1f} µs ({bound / plain - 1:+.1%})")


asyncio.run(main(os.environ["HIGHWATER_URL"], int(sys.argv[1])))
