"""Usage: application.py DIRECTORY DATABASES [EXTENSION URL]. Each database has a thread.

For each line "COUNT MODE" of the input, every thread commits COUNT rows, and then the script prints a line.
In the mode "durable", each commit waits for replication or, without the extension, for the disk.
"""

import select
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

DIRECTORY, DATABASES, *REPLICATION = sys.argv[1:]


def connect(number: int) -> tuple[str, sqlite3.Connection]:
    path = f"{DIRECTORY}/{number}.db"
    if REPLICATION:
        loader.execute("SELECT highwater_bind(?, ?)", [path, f"{REPLICATION[1]}-{number}"])
    vfs = "highwater" if REPLICATION else "unix"
    db = sqlite3.connect(f"file:{path}?vfs={vfs}", uri=True, isolation_level=None, check_same_thread=False)
    db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (n, text); CREATE INDEX by_n ON t (n)")
    return path, db


def commit(count: int, is_durable: bool, database: tuple[str, sqlite3.Connection]) -> None:
    path, db = database
    db.execute(f"PRAGMA synchronous={'FULL' if is_durable and not REPLICATION else 'NORMAL'}")
    for n in range(count):
        db.execute("INSERT INTO t VALUES (?, 'order ' || hex(randomblob(16)) || ' was shipped to the customer')", [n])
        if REPLICATION and (is_durable or n == count - 1):
            db.execute("SELECT highwater_synced(?, 120000)", [path]).fetchall()


loader = sqlite3.connect(":memory:")
if REPLICATION:
    loader.enable_load_extension(True)
    loader.load_extension(REPLICATION[0])
databases = [connect(number) for number in range(int(DATABASES))]
with ThreadPoolExecutor(len(databases)) as threads:
    while True:
        # Valgrind takes commands only while its program runs.
        if not select.select([sys.stdin], [], [], 0.005)[0]:
            continue
        words = sys.stdin.readline().split()
        if not words:
            break
        list(threads.map(partial(commit, int(words[0]), words[1] == "durable"), databases))
        print("done", flush=True)
