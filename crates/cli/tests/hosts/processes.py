"""Several processes on one database. Arguments: scenario, extension, database."""

import json
import os
import random
import signal
import sqlite3
import subprocess
import sys
import threading
import time
import traceback
from contextlib import closing

scenario, library, path = sys.argv[1:4]
loader = sqlite3.connect(":memory:")
loader.enable_load_extension(True)
loader.load_extension(library)


def connect():
    return closing(sqlite3.connect(f"file:{path}?vfs=highwater", uri=True, isolation_level=None, timeout=60))


def value(sql, *arguments):
    with connect() as db:
        return (db.execute(sql, arguments).fetchone() or [None])[0]


def status():
    return json.loads(loader.execute("SELECT highwater_status(?)", [path]).fetchone()[0])


def wait_until_replicated():
    deadline = time.monotonic() + 60
    while status()["commits"]["pending"]:
        assert time.monotonic() < deadline, status()
        time.sleep(0.02)


def start_worker(seed):
    if pid := os.fork():
        return pid
    try:
        chance = random.Random(seed)
        while True:
            with connect() as db:
                db.execute(f"PRAGMA synchronous={chance.choice(['FULL', 'NORMAL'])}")
                db.execute("PRAGMA wal_autocheckpoint=20")
                for _ in range(chance.randrange(1, 8)):
                    key = chance.getrandbits(62)
                    db.execute("INSERT INTO t VALUES (?, randomblob(?))", [key, chance.choice([10, 10, 3000])])
                if chance.random() < 0.5:
                    db.execute("SELECT highwater_synced(?, 60000)", [path])
                    os.write(1, b"%d\n" % key)
    except BaseException:
        traceback.print_exc()
    os._exit(1)


def kills():
    """Prints the key of each synced row."""
    value("CREATE TABLE t (key INTEGER PRIMARY KEY, b)")
    chance, workers = random.Random(1), [start_worker(seed) for seed in range(4)]
    try:
        for seed in range(4, 80 * int(os.environ.get("HIGHWATER_SEEDS", 1))):
            logged, deadline = status()["commits"]["logged"], time.monotonic() + 60
            while status()["commits"]["logged"] < logged + 5:
                assert time.monotonic() < deadline, status()
                time.sleep(chance.random() * 0.02)
            victim = workers.pop(chance.randrange(4))
            os.kill(victim, signal.SIGKILL)
            assert os.waitpid(victim, 0)[1] == signal.SIGKILL, "a worker failed"
            workers.append(start_worker(seed))
    finally:
        for worker in workers:
            os.kill(worker, signal.SIGKILL)
        endings = {os.waitpid(worker, 0)[1] for worker in workers}
    assert endings == {signal.SIGKILL}, "a worker failed"
    wait_until_replicated()
    assert value("PRAGMA integrity_check") == "ok"
    assert value("SELECT count(*) - count(DISTINCT b) FROM t") == 0, "workers drew the same random bytes"


def requests():
    value("CREATE TABLE t (n)")
    for _ in range(20):
        value("INSERT INTO t VALUES (1)")
        value("SELECT highwater_synced(?)", path)
    assert status()["epoch"] == 1, status()
    stock = ["/usr/bin/sqlite3", path]
    assert b"locked" in subprocess.run([*stock, "DELETE FROM t"], capture_output=True, check=False).stderr
    assert loader.execute("SELECT highwater_detach(?)", [path]).fetchone() == (1,)
    assert subprocess.check_output([*stock, "SELECT count(*) FROM t"]) == b"20\n"
    # Left for the drain at exit.
    value("INSERT INTO t VALUES (1)")


def outage():
    for _ in range(50):
        value("INSERT INTO t VALUES (1)")
    with connect() as db:
        threading.Timer(0.5, db.interrupt).start()
        try:
            db.execute("SELECT highwater_synced(?, 60000)", [path])
        except sqlite3.Error as error:
            print(error.sqlite_errorname, flush=True)
    value("INSERT INTO t VALUES (1)")
    os._exit(0)


def read():
    value("SELECT count(*) FROM t")
    wait_until_replicated()
    os._exit(0)


globals()[scenario]()
