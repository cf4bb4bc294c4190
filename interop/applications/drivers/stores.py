"""Usage: stores.py STORE FOLDER create|check|PORT. Keeps notes in LMDB, LevelDB, Redis or Git.

`POST /TEXT` stores a note, and `GET /` lists them. `PUT /busy` and `PUT /idle` switch the background work, which
overwrites filler records in rotation, and compacts. `check` verifies the store, and prints its notes.
"""

import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

Records = dict[bytes, bytes]
VALUE_BYTES = 8_000
COMPACTION_INTERVAL_S = 0.7


class Store:
    fillers = 256
    write_interval_s = 0.05

    def put(self, records: Records) -> None:
        raise NotImplementedError

    def read(self) -> Records:
        raise NotImplementedError

    def compact(self) -> None:
        raise NotImplementedError

    def check(self) -> None:
        raise NotImplementedError


class Lmdb(Store):
    """It is updated in place, and never compacts."""

    # Its file spans several chunks, so that a slow read tears it.
    fillers = 2_500
    write_interval_s = 0.1

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        import lmdb

        self.db = cleanup.enter_context(lmdb.open(str(folder), map_size=1 << 28))

    def put(self, records: Records) -> None:
        with self.db.begin(write=True) as transaction:
            transaction.cursor().putmulti(records.items())

    def read(self) -> Records:
        with self.db.begin() as transaction:
            return dict(iter(transaction.cursor()))

    def check(self) -> None:
        # LMDB has no checker, but a compacting copy fails unless the used and free pages add up.
        with open(os.devnull, "wb") as sink:
            self.db.copyfd(sink.fileno(), compact=True)


class LevelDb(Store):
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        import plyvel

        self.db = plyvel.DB(str(folder), create_if_missing=not any(folder.iterdir()), paranoid_checks=True)
        cleanup.callback(self.db.close)

    def put(self, records: Records) -> None:
        with self.db.write_batch(sync=True) as batch:
            for key, value in records.items():
                batch.put(key, value)

    def read(self) -> Records:
        return dict(self.db.iterator(verify_checksums=True))

    def compact(self) -> None:
        self.db.compact_range(start=b"\0", stop=b"\xff")

    def check(self) -> None:
        self.read()


class Redis(Store):
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        import redis

        self.manifest = folder / "appendonlydir/appendonly.aof.manifest"
        socket = Path(cleanup.enter_context(TemporaryDirectory())) / "socket"
        flags = ["--port", "0", "--unixsocket", str(socket), "--dir", str(folder), "--loglevel", "warning"]
        flags += ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
        server = cleanup.enter_context(subprocess.Popen(["redis-server", *flags], stdout=sys.stderr))
        cleanup.callback(server.terminate)
        # A pause must not time a command out.
        self.db = redis.Redis(unix_socket_path=str(socket), socket_timeout=None, retry=None)
        while server.poll() is None:
            with suppress(redis.ConnectionError):
                self.db.ping()
                return
            time.sleep(0.02)
        sys.exit("Redis does not start")

    def put(self, records: Records) -> None:
        self.db.mset(records)

    def read(self) -> Records:
        keys = self.db.keys()
        return dict(zip(keys, self.db.mget(keys), strict=True))

    def compact(self) -> None:
        self.db.bgrewriteaof()
        while (status := self.db.info("persistence"))["aof_rewrite_in_progress"]:
            time.sleep(0.05)
        if status["aof_last_bgrewrite_status"] != "ok":
            raise RuntimeError("the rewrite failed")

    def check(self) -> None:
        # The start has dropped an incomplete last command, which a kill can leave too.
        subprocess.run(["redis-check-aof", self.manifest], stdout=sys.stderr, check=True)


class Git(Store):
    # Each commit starts processes.
    write_interval_s = 0.2

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.folder = folder
        self.committing = threading.Lock()
        self.is_empty = not any(folder.iterdir())
        if self.is_empty:
            self.git("init", "--bare", "--template=", "--initial-branch=main")
        # A killed Git leaves these for its operator to delete.
        for stale in [*folder.rglob("*.lock"), folder / "gc.pid", folder / "packed-refs.new"]:
            stale.unlink(missing_ok=True)

    def git(self, *arguments: str, stdin: bytes = b"") -> bytes:
        # The values do not compress, and `gc` competes with commits for the branch's lock.
        settings = ["-c", "core.compression=0", "-c", "pack.window=0", "-c", "core.filesRefLockTimeout=-1"]
        return subprocess.check_output(["git", f"--git-dir={self.folder}", *settings, *arguments], input=stdin)

    def put(self, records: Records) -> None:
        lines = [b"commit refs/heads/main", b"committer test <test@example.com> now", b"data 0"]
        if not self.is_empty:
            lines.append(b"from refs/heads/main^0")
        for key, value in records.items():
            lines += [b"M 644 inline " + key, b"data %d" % len(value), value]
        with self.committing:
            self.git("fast-import", "--quiet", "--date-format=now", stdin=b"\n".join(lines))
        self.is_empty = False

    def read(self) -> Records:
        tree = self.git("ls-tree", "--format=%(objectname) %(path)", "main")
        blobs = BytesIO(self.git("cat-file", "--batch=%(rest) %(objectsize)", stdin=tree))
        records = {}
        while header := blobs.readline():
            key, size = header.split()
            records[key] = blobs.read(int(size))
            blobs.readline()
        return records

    def compact(self) -> None:
        self.git("gc", "--quiet")

    def check(self) -> None:
        self.git("fsck", "--full", "--strict")


def value_of(label: bytes) -> bytes:
    return label + b" " + Random(label).randbytes(VALUE_BYTES)


def filler(store: Store, versions: range) -> Records:
    return {b"filler-%d" % (version % store.fillers): value_of(b"%d" % version) for version in versions}


def examine(store: Store) -> tuple[list[bytes], int]:
    """Returns the notes and the next version of a filler. Fails on a mixture of states that the store accepts."""
    records = store.read()
    fillers = {key: value for key, value in records.items() if key.startswith(b"filler-")}
    end = 1 + max(int(value.partition(b" ")[0]) for value in fillers.values())
    if fillers != filler(store, range(end - store.fillers, end)):
        raise RuntimeError("the fillers are in a state that never existed")
    notes = sorted(records.keys() - fillers.keys())
    if damaged := [key for key in notes if records[key] != value_of(key)]:
        raise RuntimeError(f"notes are damaged: {damaged}")
    return notes, end


def serve(store: Store, port: int) -> None:
    busy = threading.Event()
    versions = count(examine(store)[1])

    def overwrite() -> None:
        version = next(versions)
        store.put(filler(store, range(version, version + 1)))

    def compact() -> None:
        store.compact()
        os.write(1, b"store compacted\n")

    def repeat(work: Callable[[], None], interval_s: float) -> None:
        try:
            while busy.wait():
                time.sleep(interval_s)
                if busy.is_set():
                    work()
        except Exception:
            # A store that serves on without its background work would pass too easily.
            traceback.print_exc()
            os._exit(1)

    class Notes(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.respond(b"\n".join(key for key in store.read() if not key.startswith(b"filler-")))

        def do_POST(self) -> None:
            key = self.path[1:].encode()
            store.put({key: value_of(key)})
            self.respond()

        def do_PUT(self) -> None:
            {"/busy": busy.set, "/idle": busy.clear}[self.path]()
            self.respond()

        def respond(self, body: bytes = b"") -> None:
            # A second write could wait at the gate a second time.
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    signal.signal(signal.SIGCONT, lambda *_: os.write(1, b"store resumed\n"))
    threading.Thread(target=repeat, args=[overwrite, store.write_interval_s], daemon=True).start()
    if not isinstance(store, Lmdb):
        threading.Thread(target=repeat, args=[compact, COMPACTION_INTERVAL_S], daemon=True).start()
    ThreadingHTTPServer(("127.0.0.1", port), Notes).serve_forever()


def main(name: str, folder: str, action: str) -> None:
    with ExitStack() as cleanup:
        store = {"lmdb": Lmdb, "leveldb": LevelDb, "redis": Redis, "git": Git}[name](Path(folder), cleanup)
        if action == "create":
            # Shuffled, so that consecutive overwrites touch distant parts of the file.
            records = list(filler(store, range(store.fillers)).items())
            Random(0).shuffle(records)
            store.put(dict(records))
        elif action == "check":
            store.check()
            print(b"\n".join(examine(store)[0]).decode())
        else:
            serve(store, int(action))


if __name__ == "__main__":
    main(*sys.argv[1:])
