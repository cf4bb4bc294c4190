"""A throwaway server for an application's tests."""

import contextlib
import os
import shutil
import subprocess
import sysconfig
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, Self, Unpack
from urllib.parse import quote

from ._connection import Connection, open
from ._errors import Error
from ._extension import call
from ._queue import Queue
from ._queue.messages import Settings
from ._queue.transport import test_servers

__all__ = ["Server", "wait_for_jobs"]

# The shell's input ends even if the tests are killed, so no server or directory is left behind.
_SUPERVISOR = """
"$1" serve --listen 127.0.0.1:0 --groups 1 --log error --data "$2/server" &
exec 2>/dev/null
read -r _
kill -9 $!
wait
rm -rf "$2"
"""
_READY = "highwater: serving "
# These could lead a client to a real server.
_CLIENT_VARIABLES = ("HIGHWATER_URL", "HIGHWATER_NODES", "HIGHWATER_TOKEN", "HIGHWATER_TOKEN_FILE")

_HAS_OUTBOX = "SELECT 1 FROM sqlite_schema WHERE name = 'highwater_outbox'"
_UNSENT = "SELECT DISTINCT queue FROM highwater_outbox WHERE NOT highwater_sent(id, queue, stamp)"
_POLL_SECONDS = 0.005


class Server:
    """An empty server on a free port. Until `close`, HIGHWATER_URL names it, and keys and further nodes are unset."""

    def __init__(self, executable: str | os.PathLike[str] | None = None) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="highwater-test-"))
        self._cleanup = contextlib.ExitStack()
        try:
            self.url = self._start(executable or _installed_executable())
        except BaseException:
            self.close()
            raise
        saved = {name: os.environ.pop(name) for name in _CLIENT_VARIABLES if name in os.environ}
        os.environ["HIGHWATER_URL"] = self.url
        self._cleanup.callback(os.environ.update, saved)
        self._cleanup.callback(os.environ.pop, "HIGHWATER_URL", None)
        test_servers.append(self.url)
        self._cleanup.callback(test_servers.remove, self.url)

    def _start(self, executable: str | os.PathLike[str]) -> str:
        process = subprocess.Popen(
            ["/bin/sh", "-c", _SUPERVISOR, "sh", executable, self.directory],
            env={name: value for name, value in os.environ.items() if not name.startswith("HIGHWATER_")},
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            errors="replace",
            start_new_session=True,
        )
        self._cleanup.enter_context(process)
        assert process.stdin and process.stderr
        # Closing the pipe is not enough while a forked child has it open.
        self._cleanup.callback(print, file=process.stdin, flush=True)
        log = ""
        for line in process.stderr:
            if line.startswith(_READY):
                threading.Thread(target=process.stderr.read, daemon=True).start()
                return line.removeprefix(_READY).split()[0]
            log += line
        raise Error(f"server_not_started: {log.strip()}")

    def stream_url(self, name: str = "app") -> str:
        """The URL for a database or stream of this name."""
        return f"{self.url}/v1/stream/tests/{quote(name)}"

    def open(self, name: str = "app", **options: Any) -> Connection:
        """Opens a database, with the options of `highwater_db.open`. It is closed with the server."""
        options.setdefault("path", self.directory / f"{quote(name, safe='')}.db")
        db = open(self.stream_url(name), **options)
        self._cleanup.callback(call, "SELECT highwater_detach(?)", db.path)
        self._cleanup.callback(db.close)
        return db

    def queue(self, name: str, **settings: Unpack[Settings]) -> Queue:
        """Creates a queue, with the settings of `Queue.create`."""
        queue = self._cleanup.enter_context(Queue(name, self.url))
        queue.create(**settings)
        return queue

    def close(self) -> None:
        """Stops the server, deletes `directory` and restores the environment."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def wait_for_jobs(db: Connection, timeout: float = 10) -> None:
    """Waits until every message that the database has committed is in its queue.

    Raises `Error` with the code `outbox_unsent` and the causes after `timeout` seconds.
    """
    if db.in_transaction:
        raise Error("outbox_unsent: a transaction is open, and its messages are sent only after it commits")
    deadline = time.monotonic() + timeout
    while unsent := _unsent(db):
        if time.monotonic() >= deadline:
            causes = "; ".join(f"{queue}: {error or 'not sent yet'}" for queue, error in unsent.items())
            raise Error(f"outbox_unsent: messages still wait after {timeout} s ({causes})")
        time.sleep(_POLL_SECONDS)


def _unsent(db: Connection) -> dict[str, str | None]:
    """The queues that have unsent messages, each with its last error. The status alone can lag behind a commit."""
    with contextlib.closing(Connection(db.path)) as reader:
        rows = reader.execute(_HAS_OUTBOX).fetchall() and reader.execute(_UNSENT).fetchall()
    outbox = db.status()["outbox"] or {"queues": []}
    errors = {entry["queue"]: entry["last_error"] for entry in outbox["queues"]}
    return {queue: errors.get(queue) for (queue,) in rows}


def _installed_executable() -> str:
    """The wheel's command, which is not on the PATH if its environment was not activated."""
    return shutil.which("highwater", path=sysconfig.get_path("scripts")) or "highwater"
