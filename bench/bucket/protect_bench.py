"""Measures `highwater protect` on a bucket beside Litestream, on one SeaweedFS server behind a delay of 30 ms.

Usage: protect_bench.py DIRECTORY [kill] [idle] [ungated] [restore] [deploys], where DIRECTORY holds an optimized build
of highwater with the feature s3. Needs `weed` and `litestream`. SECONDS_PER_RUN (60) is the length of each load.
Litestream runs at its defaults. It exits with 1 if Highwater loses a confirmed write.

The row `waits` runs only if it is named. It measures starts, uploads, restores and the gate, on MEGABYTES (100) of text
rows. The row `memory` measures only the peak memory of those steps, without Litestream. The row `files` measures
`--files`, `copies` compares its speed with `rclone` and `restic`, and `sources` its stored bytes with `restic`.
"""

import json
import os
import shutil
import socket
import sqlite3
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "interop/s3"))

from link import Link, serve
from protect_files import Files
from protect_waits import Waits
from services import ACCESS_KEY, SECRET, Process, Seaweed, free_ports, run, running, wait_for

HIGHWATER = Path(sys.argv[1]).resolve() / "highwater"
SECONDS = float(os.environ.get("SECONDS_PER_RUN", "60"))
RESTORE_MEGABYTES = 100
DEPLOYS = 5
SIDES = ("highwater", "litestream")


def report(what: str, value: float, target: float | None = None) -> None:
    print(f"{what:<68}{value:>10.2f}" + ("" if target is None else f"   target {target}"), flush=True)


class Machine:
    """An application that stores each number that it is sent, and one side's replication of its database."""

    def __init__(self, link: Link, folder: Path, side: str, bucket: str) -> None:
        folder.mkdir()
        self.side, self.url, self.log = side, f"s3://{bucket}/app", folder / "log"
        self.file, self.config = folder / "app.db", folder / "litestream.yml"
        replica = {"type": "s3", "bucket": bucket, "path": "app", "endpoint": link.url, "region": "us-east-1"}
        access = {"force-path-style": True, "access-key-id": ACCESS_KEY, "secret-access-key": SECRET}
        self.config.write_text(json.dumps({"dbs": [{"path": str(self.file), "replica": replica | access}]}))
        self.lock = threading.Lock()
        self.application = serve(self.store)
        self.port = self.application

    def store(self, connection: socket.socket) -> None:
        number = int(connection.recv(100) or 0)
        with self.lock:
            self.db.execute("INSERT INTO numbers VALUES (?)", [number])
        connection.sendall(b"ok")

    def open(self, megabytes: int = 0) -> None:
        self.db = sqlite3.connect(self.file, isolation_level=None, check_same_thread=False)
        self.db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL")
        self.db.executescript("CREATE TABLE IF NOT EXISTS numbers (n); CREATE TABLE IF NOT EXISTS filler (b)")
        for _ in range(megabytes):
            self.db.execute("INSERT INTO filler VALUES (randomblob(1000000))")

    @contextmanager
    def running(self, is_gated: bool, megabytes: int = 0) -> Iterator[Process]:
        """Kills the replication at the end."""
        command: list[str | Path] = ["litestream", "replicate", "-config", self.config]
        if self.side == "highwater":
            self.port = free_ports(1)[0] if is_gated else self.application
            gate = [f"--gate={self.port}={self.application}"] if is_gated else []
            command = [HIGHWATER, "protect", self.url, self.file, *gate]
        with running(self.log, *command) as process:
            wait_for("the start", lambda: self.side != "highwater" or "capturing" in self.log.read_text())
            self.open(megabytes)
            yield process

    def write(self, number: int) -> float | None:
        """Returns the wait, or None if the write was not confirmed."""
        began = time.monotonic()
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=60) as connection:
            connection.sendall(str(number).encode())
            if connection.recv(2) == b"ok":
                return time.monotonic() - began
        return None

    def restore(self) -> tuple[set[int], float]:
        """Returns the stored numbers, and the seconds that the restore took."""
        copy = self.file.with_name("copy.db")
        began = time.monotonic()
        if self.side == "highwater":
            run(HIGHWATER, "db", "restore", self.url, copy)
        else:
            run("litestream", "restore", "-config", self.config, "-o", copy, self.file)
        seconds = time.monotonic() - began
        with closing(sqlite3.connect(copy)) as db:
            return {number for (number,) in db.execute("SELECT n FROM numbers")}, seconds


def load(
    write: Callable[[int], float | None], rate: int, seconds: float, at_end: Callable[[], None], first: int = 1
) -> dict[int, float]:
    """Writes at a steady rate, whatever the responses take. Returns the wait of each confirmed number."""
    with ThreadPoolExecutor(256) as pool:
        began, writes = time.monotonic(), {}
        for index in range(int(rate * seconds)):
            time.sleep(max(0, began + index / rate - time.monotonic()))
            writes[first + index] = pool.submit(write, first + index)
        at_end()
    return {number: wait for number, result in writes.items() if (wait := result.result()) is not None}


def new_machine(link: Link, folder: Path, side: str, name: str) -> Machine:
    link.store.create(f"{side}-{name}")
    return Machine(link, folder / f"{side}-{name}", side, f"{side}-{name}")


def check_loss(machine: Machine, confirmed: dict[int, float]) -> float:
    """Returns the seconds of the restore."""
    stored, seconds = machine.restore()
    lost = len(confirmed.keys() - stored)
    is_ours = machine.side == "highwater"
    report(f"{machine.side}: confirmed writes lost, of {len(confirmed)}", lost, 0 if is_ours else None)
    if is_ours and (lost or not confirmed):
        sys.exit(machine.log.read_text())
    return seconds


def kill(link: Link, folder: Path) -> None:
    for side in SIDES:
        machine = new_machine(link, folder, side, "kill")
        with machine.running(is_gated=True) as process:
            time.sleep(3)
            if side == "highwater":
                waits = load(machine.write, 2, SECONDS / 4, lambda: None, first=1_000_000)
                report("highwater: gated write at 2 a second, median ms", 1000 * statistics.median(waits.values()), 80)
            link.counts.clear()
            waits = load(machine.write, 100, SECONDS, process.kill)
        if side == "highwater":
            report("highwater: gated write at 100 a second, median ms", 1000 * statistics.median(waits.values()), 200)
            report("highwater: PUTs a minute at 100 a second, gated", link.counts["PUT"] * 60 / SECONDS, 650)
        check_loss(machine, waits)


def ungated(link: Link, folder: Path) -> None:
    for side in SIDES:
        machine = new_machine(link, folder, side, "ungated")
        with machine.running(is_gated=False):
            time.sleep(5)
            link.counts.clear()
            load(machine.write, 100, SECONDS, lambda: None)
            puts = link.counts["PUT"] * 60 / SECONDS
        report(f"{side}: PUTs a minute at 100 a second, no gate", puts, 70 if side == "highwater" else None)


def idle(link: Link, folder: Path) -> None:
    for side in SIDES:
        machine = new_machine(link, folder, side, "idle")
        with machine.running(is_gated=True):
            machine.write(1)
            time.sleep(15)
            link.counts.clear()
            time.sleep(SECONDS)
        is_ours = side == "highwater"
        report(f"{side}: requests a minute when idle", link.counts.total() * 60 / SECONDS, 12 if is_ours else None)
        costly = (link.counts["PUT"] + link.counts["LIST"]) * 60 / SECONDS
        report(f"{side}: of those, PUT or LIST", costly, 0 if is_ours else None)


def restore(link: Link, folder: Path) -> None:
    seconds = {}
    for side in SIDES:
        machine = new_machine(link, folder, side, "restore")
        with machine.running(is_gated=True, megabytes=RESTORE_MEGABYTES) as process:
            time.sleep(10)
            confirmed = load(machine.write, 100, SECONDS, process.kill)
        seconds[side] = check_loss(machine, confirmed)
        report(f"{side}: restore of {RESTORE_MEGABYTES} MB after that load, in seconds", seconds[side])
        shutil.rmtree(machine.file.parent)
    report("restore / Litestream's", seconds["highwater"] / seconds["litestream"], 0.5)


def deploys(link: Link, folder: Path) -> None:
    """Starts each new instance on an empty disk while the old ones still take writes."""
    link.store.create("deploys")
    machines = [Machine(link, folder / f"deploy-{number}", "highwater", "deploys") for number in range(DEPLOYS + 1)]
    with ExitStack() as processes, ThreadPoolExecutor(1) as deployer:
        processes.enter_context(machines[0].running(is_gated=True))
        started = machines[:1]

        def deploy() -> None:
            for machine in machines[1:]:
                time.sleep(SECONDS / DEPLOYS / 3)
                processes.enter_context(machine.running(is_gated=True))
                started.append(machine)

        def write(number: int) -> float | None:
            return started[max(0, len(started) - 1 - number % 2)].write(number)

        confirmed = load(write, 50, SECONDS, deployer.submit(deploy).result)
    check_loss(machines[-1], confirmed)


def waits(link: Link, folder: Path) -> None:
    Waits(HIGHWATER, link, folder / "waits").print_all()


def memory(link: Link, folder: Path) -> None:
    Waits(HIGHWATER, link, folder / "memory").print_memory()


def files(link: Link, folder: Path) -> None:
    Files(HIGHWATER, link, folder / "files").print_waits()


def copies(link: Link, folder: Path) -> None:
    Files(HIGHWATER, link, folder / "copies").print_copies()


def sources(link: Link, folder: Path) -> None:
    Files(HIGHWATER, link, folder / "sources").print_sources()


if __name__ == "__main__":
    rows = {"kill": kill, "idle": idle, "ungated": ungated, "restore": restore, "deploys": deploys}
    optional = {"waits": waits, "memory": memory, "files": files, "copies": copies, "sources": sources}
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as services:
        delayed = Link(Seaweed(Path(temporary), services))
        for row in sys.argv[2:] or rows:
            (rows | optional)[row](delayed, Path(temporary))
