"""Measures the off-site backup beside Litestream, on one SeaweedFS server and the same databases.

Usage: offsite_bench.py DIRECTORY [loss] [bytes] [rate] [restore], where DIRECTORY holds optimized builds of highwater,
with the feature s3, and the extension. Needs `weed` and `litestream`. MEGABYTES (1000) is the size for `restore`, which
needs five times as much disk. The server syncs every append, SQLite has synchronous=NORMAL, and Litestream runs at its
defaults, which upload every second and do not encrypt.
"""

import json
import os
import re
import shutil
import socket
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "interop/s3"))

from services import ACCESS_KEY, CURL, SECRET, Process, Seaweed, Server, run, running

BUILT = Path(sys.argv[1]).resolve()
# The ages at which machines are destroyed. They spread over an interval of ten seconds, and of one.
LIFETIMES_S = [12.1, 14.35, 17.85, 19.6]
STREAMS = 32


def report(what: str, value: float, target: float | None = None) -> None:
    print(f"{what:<68}{value:>10.2f}" + ("" if target is None else f"   target {target}"), flush=True)


def timed(work: Callable[[], object]) -> float:
    os.sync()
    began = time.monotonic()
    work()
    os.sync()
    return time.monotonic() - began


def litestream_config(store: Seaweed, database: Path, bucket: str) -> Path:
    replica = {"type": "s3", "bucket": bucket, "path": "app", "endpoint": store.url, "region": "us-east-1"}
    access = {"force-path-style": True, "access-key-id": ACCESS_KEY, "secret-access-key": SECRET}
    config = database.with_suffix(".yml")
    config.write_text(json.dumps({"dbs": [{"path": str(database), "replica": replica | access}]}))
    return config


def commit_times(db: sqlite3.Connection, until: float) -> None:
    db.executescript("PRAGMA synchronous=NORMAL; CREATE TABLE times (at)")
    while time.time() < until:
        db.execute("INSERT INTO times VALUES (?)", [time.time()])
        time.sleep(0.05)


def lose_machine(store: Seaweed, folder: Path, side: str, lifetime_s: float) -> tuple[float, int]:
    """Returns the seconds of lost commits, and the requests to the bucket."""
    server = Server(BUILT, folder, f"s3://{folder.name}/app")
    database, copy = folder / "app.db", folder / "copy.db"
    config = litestream_config(store, database, folder.name)
    requests = store.requests(folder.name)
    with ExitStack() as machine:
        if side == "litestream":
            db = sqlite3.connect(database, isolation_level=None)
            db.execute("PRAGMA journal_mode=WAL")
            machine.enter_context(running(server.log, "litestream", "replicate", "-config", config))
        else:
            machine.enter_context(server.running(*server.offsite, f"--offsite-interval={side.split('-')[1]}"))
            server.run("db", "bind", database, "bench/app")
            db = sqlite3.connect(f"file:{database}?vfs=highwater", uri=True, isolation_level=None)
        commit_times(db, time.time() + lifetime_s)
        lost_at = time.time()
    db.close()
    requests = store.requests(folder.name) - requests
    # A restore must not slow the machines that still run.
    time.sleep(max(LIFETIMES_S) - lifetime_s + 1)
    if side == "litestream":
        run("litestream", "restore", "-config", config, "-o", copy, database)
    else:
        shutil.rmtree(server.data)
        server.restore()
        with server.running():
            server.run("db", "restore", "--detached", "bench/app", copy)
    with closing(sqlite3.connect(copy)) as restored:
        return lost_at - restored.execute("SELECT max(at) FROM times").fetchone()[0], requests


def loss(store: Seaweed, folder: Path) -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        db.enable_load_extension(True)
        db.load_extension(str(BUILT / "libhighwater_sqlite"))
    targets = {"highwater-10s": 15, "highwater-1s": 3, "litestream": None}
    trials = [(folder / f"{side}-{int(age)}", side, age) for side in targets for age in LIFETIMES_S]
    for machine, _, _ in trials:
        store.create(machine.name)
    with ThreadPoolExecutor(len(trials)) as pool:
        results = list(pool.map(lambda trial: lose_machine(store, *trial), trials))
    for side, target in targets.items():
        own = [result for trial, result in zip(trials, results, strict=True) if trial[1] == side]
        report(f"{side}: seconds lost, the worst of {len(own)}", max(lost for lost, _ in own), target)
        report(f"{side}: requests a minute, with the start", 60 * sum(count for _, count in own) / sum(LIFETIMES_S))


@contextmanager
def appender(server: Server, body_bytes: int) -> Iterator[Callable[[], None]]:
    """Yields a function that appends to every stream at once."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", server.port))) for _ in range(STREAMS)]

        def send(method: str, body: bytes) -> None:
            headers = f"host: localhost\r\ncontent-type: application/octet-stream\r\ncontent-length: {len(body)}"
            for number, connection in enumerate(sockets):
                connection.sendall(f"{method} /v1/stream/bench/{number} HTTP/1.1\r\n{headers}\r\n\r\n".encode() + body)
            for connection in sockets:
                response = connection.recv(4096)
                if not response.startswith(b"HTTP/1.1 20"):
                    sys.exit(f"an append failed: {response!r}")

        send("PUT", b"")
        yield lambda: send("POST", os.urandom(body_bytes))


def uploaded_bytes(store: Seaweed, folder: Path) -> None:
    store.create("bytes")
    server = Server(BUILT, folder / "bytes", "s3://bytes/app")
    # Long enough for the store to merge its small extents, which are then uploaded again.
    seconds = 79
    with server.running(*server.offsite), appender(server, 100_000 // STREAMS) as append:
        began = time.monotonic()
        for tenth in range(10 * seconds):
            time.sleep(max(0, began + tenth / 10 - time.monotonic()))
            append()
        server.catch_up()
        before = server.status()
        report(f"bytes uploaded / written, at 1 MB/s to {STREAMS} streams", before["uploaded_bytes"] / seconds / 1e6, 4)
        server.run("stream", "create", "bench/small")
        server.catch_up()
        report("uploads for a small round", server.status()["uploads"] - before["uploads"], 2)


def rate(store: Seaweed, folder: Path) -> None:
    store.create("rate")
    rates = {False: 0.0, True: 0.0}
    for number, is_on in enumerate([False, True, True, False]):
        server = Server(BUILT, folder / f"rate-{number}", f"s3://rate/{number}")
        with server.running(*(server.offsite if is_on else [])), appender(server, 256) as append:
            began = time.monotonic()
            # The measured ten seconds include one round, which uploads ten seconds of writes.
            while (elapsed := time.monotonic() - began) < 13:
                append()
                if elapsed > 3:
                    rates[is_on] += STREAMS / 20
    report(f"appends of 256 bytes a second, {STREAMS} connections, off", rates[False])
    report("append rate, on / off", rates[True] / rates[False], 0.9)


def peak_megabytes(process: Process, work: Callable[[], None]) -> float:
    # Forget the peak of the WAL's recovery, which would hide a lower one.
    Path(f"/proc/{process.pid}/clear_refs").write_text("5")
    work()
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[0]) * 1024 / 1e6


def restore(store: Seaweed, folder: Path) -> None:
    megabytes = int(os.environ.get("MEGABYTES", 1000))
    store.create("large")
    store.create("large-litestream")
    scratch = folder / "scratch"
    scratch.mkdir()
    database, copy = scratch / "app.db", folder / "copy.db"
    with closing(sqlite3.connect(database)) as db:
        db.execute("CREATE TABLE t (bytes)")
        db.executemany("INSERT INTO t VALUES (?)", ([os.urandom(100_000)] for _ in range(10 * megabytes)))
        db.commit()
        db.execute("PRAGMA journal_mode=WAL")
    config = litestream_config(store, database, "large-litestream")
    run("litestream", "replicate", "-config", config, "-once")
    litestream_s = timed(lambda: run("litestream", "restore", "-config", config, "-o", copy, database))
    copy.unlink()
    # Litestream leaves a WAL, with which the file cannot be bound.
    with closing(sqlite3.connect(database)) as db:
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")

    server = Server(BUILT, folder / "large", "s3://large/app")
    with server.running():
        server.run("db", "bind", database, "bench/app")
        server.run("db", "push", database)
    shutil.rmtree(scratch)
    with server.running() as process:
        without = peak_megabytes(process, lambda: time.sleep(2))
    with server.running(*server.offsite) as process:
        peak = peak_megabytes(process, server.catch_up)
        report(f"extra peak memory in MB, uploading {megabytes} MB", peak - without, 100)
    shutil.rmtree(server.data)

    download = [*CURL, "--parallel", "--parallel-max", "8", "--remote-name-all", "--create-dirs", "--output-dir"]
    objects = store.objects("large")
    download_s = timed(lambda: run(*download, scratch, *objects))
    shutil.rmtree(scratch)
    restore_s = timed(server.restore)
    with server.running():
        database_s = timed(lambda: server.run("db", "restore", "--detached", "bench/app", copy))
    report(f"restore of {megabytes} MB, in seconds", restore_s)
    report("restore / download with eight connections, both synced", restore_s / download_s, 1.5)
    report("restore / Litestream's", restore_s / litestream_s)
    report("restore and then `db restore` / Litestream's", (restore_s + database_s) / litestream_s)


if __name__ == "__main__":
    rows = {"loss": loss, "bytes": uploaded_bytes, "rate": rate, "restore": restore}
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as processes:
        seaweed = Seaweed(Path(temporary), processes)
        for row in sys.argv[2:] or rows:
            rows[row](seaweed, Path(temporary))
