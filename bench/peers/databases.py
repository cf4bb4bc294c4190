"""Measures the extension beside stock SQLite in WAL mode, and beside Litestream if that is on PATH.

Usage: databases.py DIRECTORY [WORKLOAD...], where DIRECTORY holds release builds of highwater and the extension.
Sides alternate, and each figure is the median of three runs. The server shares the machine and syncs every append.
Litestream runs at its defaults with a file replica. BASELINE may name the directory of another build to compare with.
"""

import json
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
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from itertools import count
from multiprocessing import get_context
from pathlib import Path
from threading import Barrier

BUILT = Path(sys.argv[1]).resolve()
SECONDS = float(os.environ.get("SECONDS_PER_RUN", 1.5))
SIDES = ["stock", "highwater"] + (["litestream"] if shutil.which("litestream") else [])
SIDES += ["baseline"] if os.environ.get("BASELINE") else []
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
        time.sleep(0 if side == "stock" else 1.2)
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


def run_side(run: Callable[[str], float], side: str) -> float:
    global BUILT
    if side == "baseline":
        BUILT, side = Path(os.environ["BASELINE"]).resolve(), "highwater"
    return run(side)


def alternate(run: Callable[[str], float], sides: list[str], times: int = 3) -> dict[str, float]:
    """Each run has a process of its own, because a process can load only one build of the extension."""
    runs: dict[str, list[float]] = {side: [] for side in sides}
    for side in sides * times:
        with ProcessPoolExecutor(1, get_context("fork")) as process:
            runs[side].append(process.submit(run_side, run, side).result())
    return {side: statistics.median(values) for side, values in runs.items()}


def on_database(work: Work, server_up: bool, side: str) -> float:
    with database(side, server_up) as (path, _):
        return work(path)


def compare(work: Work, server_up: bool = True) -> str:
    medians = alternate(partial(on_database, work, server_up), SIDES if server_up else SIDES[:2])
    return ", ".join(f"{side} {value:,.0f}/s ({value / medians['stock']:.2f})" for side, value in medians.items())


@contextmanager
def replicated_databases(side: str, number: int) -> Iterator[list[str]]:
    """Yields empty databases that share one server, or one Litestream with its control socket."""
    with database("highwater" if side == "highwater" else "stock") as (first, url), ExitStack() as processes:
        paths = [f"{first}{n}" for n in range(number)]
        for n, path in enumerate(paths):
            if side == "highwater":
                call("bind", path, f"{url}{n}")
                processes.callback(call, "detach", path)
            with connect(path) as db:
                db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, n, text)")
                db.executescript("CREATE INDEX by_n ON t (n)")
        if side == "litestream":
            config = Path(first).with_name("litestream.yml")
            control = {"enabled": True, "path": str(config.with_name("control"))}
            replicas = [{"path": path, "replica": {"path": f"{path}.replica"}} for path in paths]
            config.write_text(json.dumps({"socket": control, "dbs": replicas}))
            processes.enter_context(running("litestream", "replicate", "-config", config))
            time.sleep(1.2)
        yield paths


@contextmanager
def writer(side: str, path: str) -> Iterator[tuple[Callable[[], object], Callable[[], object]]]:
    """Yields a function that commits a row, and one that waits for its replication.

    Stock SQLite replicates nothing, so it commits with FULL. The others use NORMAL.
    """
    control = HTTPConnection("litestream")

    def sync_litestream() -> None:
        control.request("POST", "/sync", json.dumps({"path": path, "wait": True, "timeout": 60}))
        response = control.getresponse()
        body = response.read()
        if response.status != 200:
            raise RuntimeError(f"Litestream did not sync: {body!r}")

    with connect(path, "FULL" if side == "stock" else "NORMAL") as db, closing(control):
        if side == "litestream":
            control.sock = socket.socket(socket.AF_UNIX)
            control.sock.connect(str(Path(path).with_name("control")))
        waits: dict[str, Callable[[], object]] = {
            "stock": lambda: None,
            "highwater": lambda: db.execute("SELECT highwater_synced(?)", [path]).fetchall(),
            "litestream": sync_litestream,
        }
        waits[side]()
        yield lambda: db.execute(INSERT, [next(NUMBERS)]), waits[side]


def synced_latency_us(side: str) -> float:
    with replicated_databases(side, 1) as (path,), writer(side, path) as (commit, wait):
        seconds, end = [], time.monotonic() + SECONDS
        while (started := time.monotonic()) < end:
            commit()
            wait()
            seconds.append(time.monotonic() - started)
    return statistics.median(seconds) * 1e6


def synced_rate(side: str) -> float:
    ready = Barrier(128, timeout=60)

    def write(path: str) -> float:
        with writer(side, path) as (commit, wait):
            ready.wait()
            started, done = time.monotonic(), 0
            while time.monotonic() < started + SECONDS:
                commit()
                wait()
                done += 1
            # Closing checkpoints the database, which must not slow the others.
            ready.wait()
            return done / (time.monotonic() - started)

    with replicated_databases(side, ready.parties) as paths, ThreadPoolExecutor(ready.parties) as threads:
        return sum(threads.map(write, paths))


def bytes_per_row(side: str) -> float:
    """Waits after each commit, so that no two rows share a batch or its compression."""
    rows = 400

    def stored(path: str) -> int:
        if side == "highwater":
            with connect(path) as db:
                return int(json.loads(db.execute("PRAGMA highwater_status").fetchone()[0])["stream"]["offset"])
        if side == "litestream":
            return sum(file.stat().st_size for file in Path(f"{path}.replica/ltx/0").iterdir())
        return os.path.getsize(f"{path}-wal")

    with replicated_databases(side, 1) as (path,), writer(side, path) as (commit, wait):
        before = stored(path)
        for _ in range(rows):
            commit()
            wait()
        return (stored(path) - before) / rows


def each_side(run: Callable[[str], float], unit: str, times: int = 3) -> str:
    medians = alternate(run, SIDES, times)
    text = ", ".join(f"{side} {value:,.0f}{unit}" for side, value in medians.items())
    if "baseline" in medians:
        text += f"; {medians['highwater'] / medians['baseline']:.2f} of the baseline"
    return f"{text} (stock: FULL and not replicated; the others: NORMAL, waiting after each commit)"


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
    "stream-bytes": partial(each_side, bytes_per_row, " B", times=1),
    "commit-synced-p50": partial(each_side, synced_latency_us, " µs"),
    "128-databases-synced": partial(each_side, synced_rate, "/s"),
    "four-readers": partial(compare, partial(in_four_processes, reads)),
    "open-insert-close": partial(compare, requests),
    "restore-after-updates": restore_after_updates,
    "restore-gigabyte": restore_gigabyte,
    "open-insert-close-outage": partial(compare, requests, server_up=False),
}

if __name__ == "__main__":
    for name in sys.argv[2:] or WORKLOADS:
        print(f"{name}: {WORKLOADS[name]()}", flush=True)
