"""Writes through the gate to a 3 MB database in SeaweedFS, with a retention of two minutes.

Usage: soak.py DIRECTORY [MINUTES], where DIRECTORY holds a build of highwater with the feature s3. Needs `weed`.
The default is an hour, and a verdict on growth needs all of it. It exits with 1 if a restore lacks a confirmed write,
or if the peak of a measure in the last quarter is well above that in the second.
"""

import re
import socket
import sqlite3
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.parse import quote

from services import CURL, Process, Seaweed, free_ports, run, running, wait_for

HIGHWATER = Path(sys.argv[1]).resolve() / "highwater"
MINUTES = int(sys.argv[2]) if sys.argv[2:] else 60
URL = "s3://soak/app"
ROWS = 750
ROW_BYTES = 4000
WRITES_PER_SECOND = 5
# It shares no period with packs or snapshots, so the samples find their peaks.
SAMPLE_S = 7
RESTORE_EVERY_MINUTES = 5
GROWTH_MAX = 1.2
MEASURES = ("memory MB", "disk MB", "objects", "bucket MB")


def object_sizes(store: Seaweed) -> list[int]:
    sizes: list[int] = []
    marker = ""
    while True:
        page = run(*CURL, f"{store.url}/soak{marker}")
        sizes += map(int, re.findall(r"<Size>(\d+)", page))
        if "<IsTruncated>true" not in page:
            return sizes
        marker = "?marker=" + quote(re.findall("<Key>(.*?)</Key>", page)[-1], safe="")


def measure(process: Process, data: Path, store: Seaweed) -> list[float]:
    # The pages of the executable come and go with other programs' needs.
    memory_kib = int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())[0])
    disk_bytes = 0
    for file in data.rglob("*"):
        with suppress(FileNotFoundError):
            disk_bytes += file.stat().st_blocks * 512
    sizes = object_sizes(store)
    return [memory_kib * 1024 / 1e6, disk_bytes / 1e6, len(sizes), sum(sizes) / 1e6]


def peaks(samples: list[list[float]]) -> list[float]:
    return [max(column) for column in zip(*samples, strict=True)]


def show(label: str, values: list[float]) -> None:
    print(f"{label:<16}" + "".join(f"{value:>12.1f}" for value in values), flush=True)


def check_restore(database: sqlite3.Connection) -> None:
    """Each row counts its writes, so the loss of any one shows."""
    with tempfile.TemporaryDirectory() as folder:
        run(HIGHWATER, "db", "restore", URL, f"{folder}/copy.db")
        with closing(sqlite3.connect(f"{folder}/copy.db")) as copy:
            if list(copy.execute("SELECT * FROM t")) != list(database.execute("SELECT * FROM t")):
                sys.exit("FAILED: the restored database differs")


def main(stack: ExitStack) -> None:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    store = Seaweed(folder, stack)
    store.create("soak")
    file, log = folder / "data/app.db", folder / "protect.log"
    file.parent.mkdir()
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, writes, body)")
        database.executemany("INSERT INTO t VALUES (?, 0, randomblob(?))", [(row, ROW_BYTES) for row in range(ROWS)])
    run(HIGHWATER, "protect", URL, file, "--", "true")
    run(HIGHWATER, "db", "retention", file, "2m")

    gate, port = free_ports(2)
    listener = stack.enter_context(socket.create_server(("127.0.0.1", port)))
    process = stack.enter_context(running(log, HIGHWATER, "protect", "--gate", f"{gate}={port}", URL, file))
    stack.callback(lambda: print(log.read_text(), end=""))
    client = stack.enter_context(socket.socket())
    wait_for("the gate", lambda: client.connect_ex(("127.0.0.1", gate)) == 0)
    application = stack.enter_context(listener.accept()[0])
    database = stack.enter_context(closing(sqlite3.connect(file, isolation_level=None, timeout=60)))

    print(f"{'peak in minute':<16}" + "".join(f"{name:>12}" for name in MEASURES))
    started = sample_at = time.monotonic()
    confirmed = 0
    minutes = []
    for minute in range(1, MINUTES + 1):
        samples = [measure(process, file.parent, store)]
        while (now := time.monotonic()) < started + 60 * minute:
            update = "UPDATE t SET writes = writes + 1, body = randomblob(?) WHERE id = ?"
            database.execute(update, (ROW_BYTES, confirmed % ROWS))
            application.sendall(b"!")
            if client.recv(1) != b"!":
                sys.exit("FAILED: the gate closed the connection")
            confirmed += 1
            if now >= sample_at:
                samples.append(measure(process, file.parent, store))
                sample_at = now + SAMPLE_S
            time.sleep(max(0, now + 1 / WRITES_PER_SECOND - time.monotonic()))
        minutes.append(peaks(samples))
        show(str(minute), minutes[-1])
        if minute % RESTORE_EVERY_MINUTES == 0 and minute < MINUTES:
            check_restore(database)
    process.kill()
    check_restore(database)
    print(f"none of {confirmed} confirmed writes was lost")

    early, late = peaks(minutes[MINUTES // 4 : (MINUTES + 1) // 2]), peaks(minutes[3 * MINUTES // 4 :])
    show("second quarter", early)
    show("last quarter", late)
    if grown := [name for name, was, now in zip(MEASURES, early, late, strict=True) if now > GROWTH_MAX * was]:
        sys.exit(f"FAILED: still growing: {', '.join(grown)}")
    print("passed")


with ExitStack() as stack:
    main(stack)
