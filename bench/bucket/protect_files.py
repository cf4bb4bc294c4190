"""What `highwater protect --files` costs, beside rclone and restic. protect_bench.py runs these rows."""

import os
import shutil
import socket
import statistics
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from link import Link
from protect_waits import TIMEOUT_S, Highwater, connect, print_header, print_row

SCALE = float(os.environ.get("SCALE", "1"))
IDLE_FILES = int(100_000 * SCALE)
COPIED_FILES = int(20_000 * SCALE)
LARGE_MEGABYTES = int(1_000 * SCALE)
FILE_BYTES = 100_000
FILES_PER_FOLDER = 100
READS = 500
WRITES = 20


def fill(root: Path, files: int, size: int) -> None:
    for number in range(files):
        folder = root / f"media/{number // FILES_PER_FOLDER}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"upload-{number}.jpg").write_bytes(os.urandom(size))


def timed(*command: str | Path) -> float:
    """Includes the time until what it wrote is on the disk."""
    os.sync()
    began = time.monotonic()
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    if done.returncode:
        sys.exit(f"{command}: {done.stderr}")
    os.sync()
    return time.monotonic() - began


class Site(Highwater):
    """A directory behind the gate. A request is one byte: read, commit, or upload and commit."""

    def __init__(self, link: Link, folder: Path, executable: Path) -> None:
        super().__init__(link, folder, executable)
        self.path = self.file.parent
        self.flags = ["--files"]

    def start_command(self) -> list[str | Path]:
        executable, command, *rest = super().start_command()
        return [executable, command, *self.flags, *rest]

    def respond(self, connection: socket.socket) -> None:
        while request := connection.recv(1):
            if request == b"u":
                (self.path / f"upload-{time.monotonic_ns()}").write_bytes(os.urandom(FILE_BYTES))
            if request in (b"u", b"c"):
                self.written[0].execute("INSERT INTO numbers VALUES (1)")
            connection.sendall(b"!")

    @contextmanager
    def serving(self) -> Iterator[None]:
        with self.running(), connect(self.file) as db:
            db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL")
            db.execute("CREATE TABLE IF NOT EXISTS numbers (n)")
            self.written = [db]
            self.wait(b"c", 3)
            self.settle()
            yield

    def wait(self, request: bytes, count: int) -> float:
        """The median seconds of a request."""
        waits = []
        with socket.create_connection(("127.0.0.1", self.gate), TIMEOUT_S) as connection:
            for _ in range(count):
                began = time.monotonic()
                connection.sendall(request)
                if connection.recv(1) != b"!":
                    sys.exit(self.log.read_text())
                waits.append(time.monotonic() - began)
        return statistics.median(waits)

    def upload_all(self) -> float:
        return timed(self.executable, "protect", "--files", self.url, self.path, "--", "true")

    def describe_restart(self) -> str:
        self.peak_bytes = 0
        with self.running() as started_s:
            served_s = started_s + self.wait(b"r", 1)
            self.settle()
        return f"{started_s:.2f} s, first response at {served_s:.2f} s, {self.peak_bytes / 1e6:.0f} MB"

    def longest_wait(self, request: bytes, until_moved_bytes: float) -> float:
        waits = []
        while self.link.moved_bytes < until_moved_bytes:
            waits.append(self.wait(request, 1))
        return max(waits)


class Files:
    """Prints Markdown tables."""

    def __init__(self, executable: Path, link: Link, folder: Path) -> None:
        self.executable, self.link, self.folder = executable, link, folder

    def site(self, name: str, files: int, size: int) -> Site:
        site = Site(self.link, self.folder / name, self.executable)
        fill(site.path, files, size)
        return site

    def print_waits(self) -> None:
        print_header("Measure", "Highwater", "Target")
        # The largest files that the catalog holds in memory.
        few, site = self.site("few", IDLE_FILES // 10, 256), self.site("idle", IDLE_FILES, 256)
        plain = self.site("plain", 0, 0)
        plain.flags = []
        for each, files in (few, IDLE_FILES // 10), (site, IDLE_FILES):
            each.upload_all()
            print_row(f"A restart with {files:,} files", each.describe_restart(), "Linear; 150 MB")
        with site.serving(), plain.serving():
            for name, request, count in ("read", b"r", READS), ("commit", b"c", 2):
                turns = [(plain.wait(request, count), site.wait(request, count)) for _ in range(WRITES)]
                old, new = (statistics.median(side) for side in zip(*turns, strict=True))
                result = f"{1000 * new:.2f} ms, {new / old:.2f} times that without `--files`"
                print_row(f"A gated {name} beside them", result, 1.1)
            upload = site.wait(b"u", WRITES)
            print_row("An upload of 100 kB with its row", f"{1000 * upload:.0f} ms, {upload / new:.2f} commits", 3)
            self.print_longest_waits(site, plain)
        shutil.rmtree(site.path)

    def print_longest_waits(self, site: Site, plain: Site) -> None:
        """The other directory shows the stalls of the disk and of the store."""
        until = self.link.moved_bytes + LARGE_MEGABYTES * 1e6
        copy = ["dd", "if=/dev/urandom", f"of={site.path}/video", "bs=1MB", f"count={LARGE_MEGABYTES}", "status=none"]
        with subprocess.Popen(copy), ThreadPoolExecutor(1) as threads:
            beside = threads.submit(plain.longest_wait, b"c", until)
            longest = site.longest_wait(b"u", until)
        print_row(f"The longest wait beside an upload of {LARGE_MEGABYTES} MB", f"{longest:.2f} s", "1 s")
        print_row("That of another directory's commits meanwhile", f"{beside.result():.2f} s", "")

    def restored(self, *command: str | Path) -> float:
        copy = self.folder / "restored"
        seconds = timed(*command, f"{copy}/")
        if sum(file.stat().st_size for file in copy.rglob("*.jpg")) != COPIED_FILES * FILE_BYTES:
            sys.exit(f"{command} has not restored every file")
        shutil.rmtree(copy)
        return seconds

    def new_restic(self, site: Site) -> list[str]:
        """Creates a repository in the site's bucket, and returns the command that uses it."""
        os.environ["RESTIC_PASSWORD"] = "benchmark"
        restic = ["restic", "--no-cache", f"--repo=s3:{self.link.url}/{site.bucket}/restic"]
        timed(*restic, "init")
        return restic

    def print_sources(self) -> None:
        site = self.site("tree", 0, 0)
        built = shutil.ignore_patterns("__pycache__", "*-packages", "lib-dynload", "config-*")
        tree = shutil.copytree(sysconfig.get_path("stdlib"), site.path / "python", ignore=built)
        size = sum(file.stat().st_size for file in tree.rglob("*") if file.is_file())
        before = site.stored_bytes()
        site.upload_all()
        ours = site.stored_bytes() - before
        timed(*self.new_restic(site), "backup", tree)
        theirs = site.stored_bytes() - before - ours
        print_header(f"Python's standard library, {size / 1e6:.1f} MB", "Highwater", "restic", "Ratio", "Target")
        sizes = [f"{each / 1e6:.1f} MB" for each in (ours, theirs)]
        print_row("Stored bytes of a source tree, against restic", *sizes, f"{ours / theirs:.2f}", 1.3)

    def print_copies(self) -> None:
        site = self.site("copied", COPIED_FILES, FILE_BYTES)
        rclone = ["rclone", "copy", "--transfers=32", f"--config={os.devnull}", "--s3-provider=Other", "--s3-env-auth"]
        rclone += [f"--s3-endpoint={self.link.url}", "--s3-no-check-bucket"]
        restic = self.new_restic(site)
        remote, media = f":s3:{site.bucket}/rclone", site.path / "media"
        uploads = site.upload_all(), timed(*rclone, media, remote), timed(*restic, "backup", media)
        restores = (
            self.restored(self.executable, "db", "restore", site.url),
            self.restored(*rclone, remote),
            self.restored(*restic, "restore", "latest", "--target"),
        )
        print_header(f"{COPIED_FILES:,} files of 100 kB", "Highwater", "rclone", "restic", "Ratio to rclone")
        for row, seconds in ("First upload", uploads), ("Restore", restores):
            print_row(row, *(f"{each:.1f} s" for each in seconds), f"{seconds[0] / seconds[1]:.2f}")
