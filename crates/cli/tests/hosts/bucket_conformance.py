"""What every provider must do for a database. Usage: bucket_conformance.py HIGHWATER URL PORT PORT

The environment has the provider's settings, and nothing is stored below the URL yet. The ports are free for gates.
"""

import json
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

HIGHWATER, URL, OLD_PORT, NEW_PORT = sys.argv[1:]
TIMEOUT_S = 120
FENCED = 100


def highwater(*arguments: str | Path) -> str:
    return subprocess.run([HIGHWATER, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


class Machine:
    """`protect` as a sidecar. This process is both the application and its client."""

    def __init__(self, file: Path, port: int, stack: ExitStack) -> None:
        self.file = file
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.listener.settimeout(TIMEOUT_S)
        gate = ("127.0.0.1", port)
        route = f"{port}={self.listener.getsockname()[1]}"
        self.process = stack.enter_context(subprocess.Popen([HIGHWATER, "protect", "--gate", route, URL, file]))
        stack.callback(self.process.kill)
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                self.client = stack.enter_context(socket.create_connection(gate, TIMEOUT_S))
                break
            except ConnectionRefusedError:
                assert self.process.poll() is None and time.monotonic() < deadline, "protect did not start"
                time.sleep(0.05)
        self.application = stack.enter_context(self.listener.accept()[0])

    def write(self, row: int, size: int = 1) -> bool:
        """Returns whether the gate confirmed the commit."""
        with closing(sqlite3.connect(self.file, isolation_level=None, timeout=TIMEOUT_S)) as database:
            database.execute("CREATE TABLE IF NOT EXISTS t (n, body)")
            database.execute("INSERT INTO t VALUES (?, randomblob(?))", (row, size))
        try:
            self.application.sendall(b"!")
            return self.client.recv(1) == b"!"
        except ConnectionError:
            return False


def restored(file: Path) -> list[int]:
    highwater("db", "restore", URL, file)
    with closing(sqlite3.connect(file)) as database:
        assert database.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return [row for (row,) in database.execute("SELECT n FROM t ORDER BY n")]


with ExitStack() as stack:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    old = Machine(folder / "old.db", int(OLD_PORT), stack)
    assert old.write(0) and old.write(1, 300_000)

    new = Machine(folder / "new.db", int(NEW_PORT), stack)
    assert new.write(2)
    assert not old.write(-1), "two machines confirm writes"
    assert old.process.wait(TIMEOUT_S) == FENCED

    # So many small objects are packed at the exit.
    rows = list(range(32))
    assert all(new.write(row) for row in rows[3:])
    new.process.terminate()
    assert new.process.wait(TIMEOUT_S) == 0
    assert restored(folder / "from-history.db") == rows

    highwater("db", "retention", new.file, "0")
    highwater("db", "snapshot", new.file)
    assert restored(folder / "from-snapshot.db") == rows
    (listed,) = json.loads(highwater("db", "list", URL, "--json"))["databases"]
    assert listed["snapshot"]["commit"] >= len(rows), listed

    highwater("db", "delete", URL, "--yes")
    assert json.loads(highwater("db", "list", URL, "--json"))["databases"] == []
