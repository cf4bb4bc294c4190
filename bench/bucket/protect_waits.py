"""Where a user waits for `highwater protect` and for Litestream: the rows `waits` and `memory` of protect_bench.py."""

import json
import os
import random
import re
import shutil
import socket
import sqlite3
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.parse import quote

from link import DELAY_S, Link, serve
from services import ACCESS_KEY, CURL, SECRET, free_ports, run, wait_for

MEGABYTES = float(os.environ.get("MEGABYTES", "100"))
# Restarts, restores and bursts are the median of this many.
REPEATS = int(os.environ.get("REPEATS", "3"))
# Longer than the pause between two rounds of packing.
QUIET_S = float(os.environ.get("QUIET_SECONDS", "6"))
GATE_DELAY_S = 0.010
BURST = 20
# The pacing has forgotten a burst by then.
BURST_PAUSE_S = 2.5
TIMEOUT_S = 1800
# The program says when it has started.
PROGRAM = ["sh", "-c", "echo started; exec sleep 86400"]

RESTART = "Clean restart, until the program starts"
NEW_MACHINE = "New machine, until the program starts"
FROM_LOG = "Restore from the log"
FROM_SNAPSHOT = "Restore from a snapshot"
UPLOAD = "First upload, until replicated"
FIRST_START = "First upload, until the program starts"
TARGETS = {
    UPLOAD: "0.8",
    FIRST_START: "0.5 s",
    RESTART: "3 round trips",
    NEW_MACHINE: "0.4",
    FROM_LOG: "0.25",
    FROM_SNAPSHOT: "0.25",
}


def connect(file: Path) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(file, isolation_level=None, timeout=TIMEOUT_S, check_same_thread=False))


def fill(file: Path) -> int:
    """Writes text rows with two indexes, and returns their number."""
    draw = random.Random(1)
    words = ["".join(draw.choices("etaoinshrdlucmfw", k=draw.randint(3, 10))) for _ in range(400)]
    phrases = [" ".join(draw.choices(words, k=8)) for _ in range(50_000)]
    rows = 0
    with connect(file) as db:
        db.executescript("PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; PRAGMA cache_size=-200000")
        db.executescript("CREATE TABLE notes (author, created, body); CREATE TABLE numbers (n)")
        db.executescript("CREATE INDEX authors ON notes (author); CREATE INDEX times ON notes (created); BEGIN")
        while db.execute("PRAGMA page_count").fetchone()[0] * 4096 < MEGABYTES * 1e6:
            notes = [(draw.randrange(1000), rows + n, " ".join(draw.choices(phrases, k=5))) for n in range(1000)]
            db.executemany("INSERT INTO notes VALUES (?, ?, ?)", notes)
            rows += len(notes)
        db.execute("COMMIT")
        db.executescript("PRAGMA journal_mode=WAL")
    return rows


class Side:
    """One replicator, with its bucket and its machine."""

    def __init__(self, link: Link, folder: Path) -> None:
        self.link, self.folder = link, folder
        self.bucket = f"{folder.parent.name}-{folder.name}"
        self.file, self.log = folder / "disk/app.db", folder / "log"
        self.peak_bytes = 0
        self.file.parent.mkdir(parents=True)
        link.store.create(self.bucket)

    def start_command(self) -> list[str | Path]:
        raise NotImplementedError

    def restore_command(self, copy: Path) -> list[str | Path]:
        raise NotImplementedError

    def await_replication(self) -> None:
        raise NotImplementedError

    def take_snapshot(self) -> None:
        raise NotImplementedError

    @contextmanager
    def running(self) -> Iterator[float]:
        """Yields the seconds until the program has started, and then stops in order."""
        os.sync()
        began = time.monotonic()
        with (
            self.log.open("ab") as log,
            subprocess.Popen(self.start_command(), stdout=subprocess.PIPE, stderr=log) as process,
        ):
            try:
                if b"started\n" not in (process.stdout or []):
                    sys.exit(self.log.read_text())
                yield time.monotonic() - began
                (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
                self.peak_bytes = max(self.peak_bytes, int(peak_kib) << 10)
            finally:
                process.terminate()

    def stored_bytes(self) -> int:
        total, after = 0, ""
        while True:
            page = run(*CURL, f"{self.link.store.url}/{self.bucket}?marker={quote(after, safe='')}")
            total += sum(map(int, re.findall(r"<Size>(\d+)", page)))
            if "<IsTruncated>true" not in page:
                return total
            after = re.findall("<Key>(.*?)</Key>", page)[-1]

    @contextmanager
    def traffic(self, ratios: list[float]) -> Iterator[None]:
        """Appends the bytes moved for each byte that the bucket has gained."""
        stored, moved = self.stored_bytes(), self.link.moved_bytes
        yield
        ratios.append((self.link.moved_bytes - moved) / (self.stored_bytes() - stored))

    def settle(self) -> None:
        wait_for("a quiet link", lambda: time.monotonic() > self.link.busy_at + QUIET_S, TIMEOUT_S)

    def commit(self, sql: str) -> None:
        with connect(self.file) as db:
            db.execute(sql)
        self.await_replication()

    def require_rows(self, file: Path, rows: int) -> None:
        with connect(file) as db:
            if db.execute("SELECT count(*) FROM notes").fetchone() != (rows,):
                sys.exit(f"{file} lacks rows")

    def restart(self) -> float:
        with self.running() as seconds:
            self.commit("INSERT INTO numbers VALUES (1)")
            return seconds

    def restore(self, rows: int) -> float:
        copy = self.folder / "restored/app.db"
        copy.parent.mkdir()
        os.sync()
        began = time.monotonic()
        run(*self.restore_command(copy))
        seconds = time.monotonic() - began
        self.require_rows(copy, rows)
        shutil.rmtree(copy.parent)
        return seconds

    def measure(self, repeats: int, ratios: list[float] | None = None) -> dict[str, float]:
        """Returns the seconds of each row. `ratios` gets the traffic of the first upload and of a VACUUM."""
        print(f"measuring {self.folder.name}", file=sys.stderr, flush=True)
        rows = fill(self.file)
        seconds = {}
        with self.traffic([] if ratios is None else ratios), self.running() as start:
            began = time.monotonic() - start
            self.await_replication()
            seconds[UPLOAD] = time.monotonic() - began
            seconds[FIRST_START] = start
            self.settle()
        seconds[FROM_LOG] = statistics.median(self.restore(rows) for _ in range(repeats))
        seconds[RESTART] = statistics.median(self.restart() for _ in range(repeats))
        shutil.rmtree(self.file.parent)
        self.file.parent.mkdir()
        with self.running() as seconds[NEW_MACHINE]:
            self.require_rows(self.file, rows)
            self.commit("INSERT INTO numbers VALUES (2)")
        self.take_snapshot()
        seconds[FROM_SNAPSHOT] = statistics.median(self.restore(rows) for _ in range(repeats))
        if ratios is not None:
            with self.traffic(ratios), self.running():
                self.commit("VACUUM")
                self.settle()
        shutil.rmtree(self.file.parent)
        return seconds


class Highwater(Side):
    def __init__(self, link: Link, folder: Path, executable: Path) -> None:
        super().__init__(link, folder)
        self.executable, self.url, self.path = executable, f"s3://{self.bucket}/app", self.file
        # The application commits to each of them before it responds.
        self.written: list[sqlite3.Connection] = []
        self.gate, self.application = free_ports(1)[0], serve(self.respond)

    def respond(self, connection: socket.socket) -> None:
        if connection.recv(1):
            for db in self.written:
                db.execute("INSERT INTO numbers VALUES (1)")
            connection.sendall(b"!")

    def start_command(self) -> list[str | Path]:
        gate = f"--gate={self.gate}={self.application}"
        return [self.executable, "protect", gate, self.url, self.path, "--", *PROGRAM]

    def restore_command(self, copy: Path) -> list[str | Path]:
        return [self.executable, "db", "restore", self.url, copy]

    def await_replication(self) -> None:
        with socket.create_connection(("127.0.0.1", self.gate), TIMEOUT_S) as connection:
            connection.sendall(b"?")
            if connection.recv(1) != b"!":
                sys.exit(self.log.read_text())

    def take_snapshot(self) -> None:
        run(self.executable, "db", "snapshot", self.file)

    def downloaded_bytes(self, *arguments: str | Path) -> int:
        before = self.link.moved_bytes
        run(self.executable, *arguments)
        return self.link.moved_bytes - before

    def measure_directory(self) -> tuple[float, int, float]:
        """Returns the seconds of a clean restart, the bytes that the status of its database's URL moves after the first
        upload, and those of a restore for each stored byte."""
        self.path = self.file.parent
        fill(self.file)
        with self.running():
            self.await_replication()
            self.settle()
        status_bytes = self.downloaded_bytes("db", "status", f"{self.url}/{self.file.name}")
        restore_bytes = self.downloaded_bytes("restore", self.url, f"{self.folder}/restored/")
        restore_ratio = restore_bytes / self.stored_bytes()
        return statistics.median(self.restart() for _ in range(REPEATS)), status_bytes, restore_ratio

    def burst(self) -> float:
        """The mean seconds of gated writes in a row."""
        time.sleep(BURST_PAUSE_S)
        began = time.monotonic()
        for _ in range(BURST):
            self.await_replication()
        return (time.monotonic() - began) / BURST

    def gated_write(self, databases: int) -> float:
        self.path = self.file.parent
        with ExitStack() as stack:
            self.written = [stack.enter_context(connect(self.path / f"{n}.db")) for n in range(databases)]
            for db in self.written:
                db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; CREATE TABLE numbers (n)")
            with self.running():
                self.await_replication()
                return statistics.median(self.burst() for _ in range(REPEATS))

    def put_and_get(self, objects: int) -> float:
        """The median seconds of small PUTs at once, and then their GETs, on the same link and by curl's clock."""

        def request(*arguments: str) -> float:
            parallel = ["--parallel", "--parallel-immediate", "-o", os.devnull, "-w", "%{time_total} "]
            return max(map(float, run(*CURL, *parallel, *arguments).split()))

        urls = [f"{self.link.url}/{self.bucket}/floor/{objects}-{number}-[1-{objects}]" for number in range(BURST)]
        put = ["-X", "PUT", "-H", "Content-Type: application/octet-stream", "-d", "x" * 200]
        return statistics.median(request(*put, url) + request(url) for url in urls)


class Litestream(Side):
    def __init__(self, link: Link, folder: Path) -> None:
        super().__init__(link, folder)
        self.config, self.socket = folder / "litestream.yml", folder / "socket"
        replica = {"type": "s3", "bucket": self.bucket, "path": "app", "endpoint": link.url, "region": "us-east-1"}
        access = {"force-path-style": True, "access-key-id": ACCESS_KEY, "secret-access-key": SECRET}
        control = {"logging": {"stderr": True}, "socket": {"enabled": True, "path": str(self.socket)}}
        self.config.write_text(json.dumps({"dbs": [{"path": str(self.file), "replica": replica | access}], **control}))

    def start_command(self) -> list[str | Path]:
        program = subprocess.list2cmdline(PROGRAM)
        return ["litestream", "replicate", "-config", self.config, "-restore-if-db-not-exists", "-exec", program]

    def restore_command(self, copy: Path) -> list[str | Path]:
        return ["litestream", "restore", "-config", self.config, "-o", copy, self.file]

    def await_replication(self) -> None:
        run("litestream", "sync", "-socket", self.socket, "-wait", "-timeout", str(TIMEOUT_S), self.file)

    def take_snapshot(self) -> None:
        run("litestream", "replicate", "-config", self.config, "-once", "-force-snapshot")


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def print_header(*cells: str) -> None:
    print()
    print_row(*cells)
    print_row(*["---"] * len(cells))


class Waits:
    """Prints Markdown tables."""

    def __init__(self, executable: Path, link: Link, folder: Path) -> None:
        self.executable, self.link, self.folder = executable, link, folder

    def highwater(self, name: str) -> Highwater:
        return Highwater(self.link, self.folder / name, self.executable)

    def print_all(self) -> None:
        highwater = self.highwater("highwater")
        ratios: list[float] = []
        ours = highwater.measure(REPEATS, ratios)
        theirs = Litestream(self.link, self.folder / "litestream").measure(REPEATS)
        title = f"{MEGABYTES:g} MB of text rows, 30 ms a request"
        print_header(title, "Highwater", "Litestream", "Ratio", "Target")
        for row, target in TARGETS.items():
            print_row(row, f"{ours[row]:.2f} s", f"{theirs[row]:.2f} s", f"{ours[row] / theirs[row]:.2f}", target)
        self.print_footprint(highwater, ratios)
        restart_s, status_bytes, restore_ratio = self.highwater("directory").measure_directory()
        print_row("Clean restart of a directory, until the program starts", f"{restart_s:.2f} s", TARGETS[RESTART])
        print_row("Moved by `db status URL` after a first upload", f"{status_bytes / 1e6:.1f} MB", "1 MB")
        print_row("Bytes moved by a directory's restore, for each byte stored", f"{restore_ratio:.2f}", 1.1)
        self.link.delay_s = GATE_DELAY_S
        one, eight = self.highwater("one").gated_write(1), self.highwater("eight").gated_write(8)
        floor, floor_of_eight = highwater.put_and_get(1), highwater.put_and_get(8)
        self.link.delay_s = DELAY_S
        burst = f"{1000 * one:.0f} ms, {one / floor:.2f} times a PUT and a GET"
        print_row(f"Each of {BURST} gated writes in a row, at 10 ms a request", burst, 1.5)
        print_row("The same with commits to eight databases, against one", f"{eight / one:.2f}", 1.3)
        print_row("Eight PUTs and GETs by curl, against one", f"{floor_of_eight / floor:.2f}", "")

    def print_memory(self) -> None:
        highwater = self.highwater("highwater")
        ratios: list[float] = []
        highwater.measure(1, ratios)
        self.print_footprint(highwater, ratios)

    def print_footprint(self, highwater: Highwater, ratios: list[float]) -> None:
        print_header("Measure", "Highwater", "Target")
        for step, ratio in zip(["first upload", "VACUUM"], ratios, strict=True):
            print_row(f"Bytes moved by a {step}, for each byte stored", f"{ratio:.2f}", 1.1)
        print_row(f"Peak memory of `protect` at {MEGABYTES:g} MB", f"{highwater.peak_bytes / 1e6:.0f} MB", "150 MB")
