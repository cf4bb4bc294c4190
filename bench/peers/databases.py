"""Measures the extension beside stock SQLite in WAL mode, and beside Litestream if that is on PATH.

Usage: databases.py DIRECTORY [WORKLOAD...], where DIRECTORY holds release builds of highwater and the extension.
Sides alternate, and each figure is the median of three runs. The server shares the machine and syncs every append.
Litestream runs at its defaults with a file replica.
"""

import os
import shutil
import socket
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count
from multiprocessing import get_context
from pathlib import Path

BUILT = Path(sys.argv[1]).resolve()
SECONDS = float(os.environ.get("SECONDS_PER_RUN", 1.5))
SIDES = ["stock", "highwater"] + (["litestream"] if shutil.which("litestream") else [])
INSERT = "INSERT INTO t (n, text) VALUES (?, 'order ' || hex(randomblob(16)) || ' was shipped to the customer')"
NUMBERS = count()
Work = Callable[[str], float]


def call(function: str, *arguments: object) -> None:
    with closing(sqlite3.connect(":memory:")) as db:
        db.enable_load_extension(True)
        db.load_extension(str(BUILT / "libhighwater_sqlite.so"))
        db.execute(f"SELECT highwater_{function}({','.join('?' * len(arguments))})", arguments)


def connect(path: str, synchronous: str = "NORMAL") -> closing[sqlite3.Connection]:
    vfs = "highwater" if Path(f"{path}-highwater").exists() else "unix"
    db = sqlite3.connect(f"file:{path}?vfs={vfs}", uri=True, isolation_level=None, timeout=60)
    db.execute(f"PRAGMA synchronous={synchronous}")
    return closing(db)


@contextmanager
def running(*command: str | Path) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


@contextmanager
def database(side: str, server_up: bool = True) -> Iterator[tuple[str, str]]:
    """Yields a database of 10,000 rows and the address of its replica."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as processes:
        path, url = f"{folder}/app.db", f"file://{folder}/replica"
        if side == "highwater":
            with socket.create_server(("127.0.0.1", 0)) as probe:
                address = f"127.0.0.1:{probe.getsockname()[1]}"
            url = f"http://{address}/v1/stream/bench/app"
            processes.enter_context(running(BUILT / "highwater", "serve", "--data", f"{folder}/s", "--listen", address))
            call("bind", path, url)
        with connect(path) as db:
            db.executescript("PRAGMA journal_mode=WAL; BEGIN; CREATE TABLE t (id INTEGER PRIMARY KEY, n, text)")
            db.executemany(INSERT, ([n] for n in range(10_000)))
            db.executescript("CREATE INDEX by_n ON t (n)")
        if side == "litestream":
            processes.enter_context(running("litestream", "replicate", path, url))
        # Both servers do start-up work in the background.
        time.sleep(1.2)
        if not server_up:
            processes.close()
        os.sync()
        yield path, url
        if side == "highwater" and server_up:
            call("detach", path)


def rate(operation: Callable[[], object]) -> float:
    started, done = time.monotonic(), 0
    while time.monotonic() < started + SECONDS:
        for _ in range(20):
            operation()
        done += 20
    return done / (time.monotonic() - started)


def commits(path: str, synchronous: str = "NORMAL") -> float:
    with connect(path, synchronous) as db:
        return rate(lambda: db.execute(INSERT, [10_000 + next(NUMBERS)]))


def reads(path: str) -> float:
    with connect(path) as db:
        return rate(lambda: db.execute("SELECT text FROM t WHERE id = ?", [next(NUMBERS) * 7919 % 10_000]).fetchall())


def requests(path: str) -> float:
    def request() -> None:
        with connect(path, "FULL") as db:
            db.execute(INSERT, [10_000 + next(NUMBERS)])

    return rate(request)


def in_four_processes(work: Work, path: str) -> float:
    with get_context("fork").Pool(4) as pool:
        return sum(pool.map(work, [path] * 4))


def compare(work: Work, server_up: bool = True) -> str:
    runs: dict[str, list[float]] = {side: [] for side in (SIDES if server_up else SIDES[:2])}
    for side in list(runs) * 3:
        with database(side, server_up) as (path, _):
            runs[side].append(work(path))
    medians = {side: statistics.median(rates) for side, rates in runs.items()}
    return ", ".join(f"{side} {value:,.0f}/s ({value / medians['stock']:.2f})" for side, value in medians.items())


def restore(side: str, path: str, url: str) -> tuple[float, int]:
    """Returns seconds and peak MiB."""
    copy, runs = f"{path}.copy", []
    ours = [str(BUILT / "highwater"), "db", "restore", "--detached", url, copy]
    for _ in range(3):
        os.sync()
        started = time.monotonic()
        command = ours if side == "highwater" else ["litestream", "restore", "-o", copy, url]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        runs.append((time.monotonic() - started, usage.ru_maxrss >> 10))
        if status:
            raise RuntimeError(f"{command} failed")
        os.remove(copy)
    return sorted(runs)[1]


def restore_after_updates() -> str:
    seconds = []
    with database("highwater") as (path, url), connect(path) as db:
        for updates in (50_000, 450_000):
            for n in range(updates):
                db.execute("UPDATE t SET text = hex(randomblob(33)) WHERE id = ?", [1 + n * 7919 % 10_000])
            call("synced", path)
            at_once = restore("highwater", path, url)[0]
            time.sleep(8)
            seconds.append((at_once, restore("highwater", path, url)[0]))
    pairs = zip(["at once", "8 s later"], *seconds, strict=True)
    return ", ".join(f"{when} {many:.3f} s against {few:.3f} s ({many / few:.2f})" for when, few, many in pairs)


def restore_gigabyte() -> str:
    with database("highwater") as (path, url):
        with connect(path) as db:
            text = "hex(randomblob(100)) || printf('%.*c', 8, ' ') || replace(hex(zeroblob(5)), '0', text)"
            while os.path.getsize(path) < 10**9:
                db.execute(f"INSERT INTO t (text) SELECT {text} FROM t LIMIT 10000")
                call("synced", path)
        size, (seconds, peak), disk = os.path.getsize(path), restore("highwater", path, url), []
        for _ in range(3):
            started = time.monotonic()
            with tempfile.TemporaryFile(buffering=0) as file:
                file.writelines([os.urandom(1 << 20)] * (size >> 20))
                os.fsync(file)
                disk.append(time.monotonic() - started)
    return f"{seconds:.2f} s, {statistics.median(disk) / seconds:.2f} of the disk's write rate, {peak} MiB"


WORKLOADS: dict[str, Callable[[], str]] = {
    "commits-normal": partial(compare, commits),
    "commits-full": partial(compare, partial(commits, synchronous="FULL")),
    "four-writers": partial(compare, partial(in_four_processes, commits)),
    "four-readers": partial(compare, partial(in_four_processes, reads)),
    "open-insert-close": partial(compare, requests),
    "restore-after-updates": restore_after_updates,
    "restore-gigabyte": restore_gigabyte,
    "open-insert-close-outage": partial(compare, requests, server_up=False),
}

if __name__ == "__main__":
    for name in sys.argv[2:] or WORKLOADS:
        print(f"{name}: {WORKLOADS[name]()}", flush=True)
