"""Writes, reads and checkpoints a database with stock SQLite until it is killed.

    capture_writer.py DATABASE SEED

Each commit adds a link to `chain` with a digest of `rows`, so a state that was never committed can be recognized.
"""

import fcntl
import os
import random
import sqlite3
import sys
import time

path, choices = sys.argv[1], random.Random(int(sys.argv[2]))
assert os.environ.get("HIGHWATER_TEST_SQLITE", sqlite3.sqlite_version) == sqlite3.sqlite_version
# These versions can corrupt a database by themselves if a checkpoint races with another process's reset of the WAL.
HAS_RESET_RACE = sqlite3.sqlite_version_info < (3, 51, 3)
# After ROLLBACK TO in a spilled transaction, these may commit frames without checksums, which a crash loses.
HAS_BLANK_FRAMES = sqlite3.sqlite_version_info < (3, 55, 0)
turn = os.open(path + ".turn", os.O_CREAT | os.O_RDWR)
parent = os.getppid()


def connect() -> sqlite3.Connection:
    db = sqlite3.connect(path, isolation_level=None, timeout=0.05)
    db.execute(f"PRAGMA synchronous = {choices.choice(['OFF', 'NORMAL', 'FULL'])}")
    db.execute(f"PRAGMA wal_autocheckpoint = {choices.choice([1, 10, 100])}")
    db.execute(f"PRAGMA journal_size_limit = {choices.choice([-1, 0, 20000])}")
    # A small cache spills, so frames are written before their commit and rewritten in place.
    db.execute(f"PRAGMA cache_size = {choices.choice([1, 2000])}")
    return db


def change(db: sqlite3.Connection) -> None:
    for _ in range(choices.choice([1, 1, 3, 30])):
        value = choices.randrange(1 << 20)
        db.execute(
            "REPLACE INTO rows VALUES (?, ?, ?)", (choices.randrange(40), value, chr(65 + value % 26) * (value % 3000))
        )
    if choices.random() < 0.1:
        db.execute("DELETE FROM rows WHERE id > ?", (choices.randrange(40),))


def write(db: sqlite3.Connection) -> None:
    db.execute("BEGIN IMMEDIATE")
    change(db)
    spills = db.execute("PRAGMA cache_size").fetchone() == (1,)
    if choices.random() < 0.2 and not (spills and HAS_BLANK_FRAMES):
        db.execute("SAVEPOINT undone")
        change(db)
        db.execute("ROLLBACK TO undone")
    db.execute("INSERT INTO chain (digest) SELECT digest FROM current")
    db.execute("ROLLBACK" if choices.random() < 0.1 else "COMMIT")


def act(db: sqlite3.Connection) -> None:
    kind = choices.random()
    if kind < 0.1:
        db.execute("BEGIN")
        db.execute("SELECT * FROM current").fetchall()
        time.sleep(choices.random() / 100)
        db.execute("COMMIT")
        return
    if HAS_RESET_RACE:
        fcntl.flock(turn, fcntl.LOCK_EX)
    if kind < 0.3:
        db.execute(f"PRAGMA wal_checkpoint({choices.choice(['PASSIVE', 'FULL', 'RESTART', 'TRUNCATE'])})").fetchall()
    elif kind < 0.33:
        db.execute("VACUUM")
    else:
        write(db)


def session() -> None:
    db = connect()
    try:
        for _ in range(choices.choice([1, 10, 100])):
            act(db)
            fcntl.flock(turn, fcntl.LOCK_UN)
            time.sleep(choices.choice([0, 0, 0.005]))
    finally:
        db.close()
        fcntl.flock(turn, fcntl.LOCK_UN)


while os.getppid() == parent:
    try:
        session()
    except sqlite3.OperationalError as error:
        # Another writer may be paused while it holds a lock.
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
            raise
