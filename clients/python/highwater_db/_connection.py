"""Connections to replicated databases."""

import asyncio
import functools
import json
import math
import os
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal
from urllib.parse import unquote, urlsplit

from . import _outbox
from ._errors import Error, SyncedTimeout, WaitTimeout, raise_coded
from ._extension import call
from ._notices import watch

StrPath = str | os.PathLike[str]

# Python runs signal handlers only between native calls, so no wait takes longer than this.
_SLICE_SECONDS = 0.1
# The point of a wait that is over at its start.
_REACHED = "null"


def _explained(method: Callable[..., Any]) -> Callable[..., Any]:
    """SQLite reports a VFS failure in generic words. This fetches the cause."""

    @functools.wraps(method)
    def wrapper(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except sqlite3.Error as error:
            _raise_cause(error)
            raise

    return wrapper


def _raise_cause(error: sqlite3.Error) -> None:
    result = getattr(error, "sqlite_errorcode", None)
    if result is None or isinstance(error, Error):
        return
    cause = call("SELECT highwater_cause(?, ?)", result, str(error))
    # Retry loops look for SQLite's own words.
    if cause and result & 0xFF == sqlite3.SQLITE_BUSY and str(error) not in cause:
        cause += f" ({error})"
    raise_coded(error, cause)


class Cursor(sqlite3.Cursor):
    """A cursor whose replication errors have a `code`."""

    if not TYPE_CHECKING:
        execute = _explained(sqlite3.Cursor.execute)
        executemany = _explained(sqlite3.Cursor.executemany)
        executescript = _explained(sqlite3.Cursor.executescript)
        fetchone = _explained(sqlite3.Cursor.fetchone)
        fetchmany = _explained(sqlite3.Cursor.fetchmany)
        fetchall = _explained(sqlite3.Cursor.fetchall)

        # It runs for every row, so it does without the wrapper's argument packing.
        def __next__(self, step=sqlite3.Cursor.__next__):
            try:
                return step(self)
            except sqlite3.Error as error:
                _raise_cause(error)
                raise


class Connection(sqlite3.Connection):
    """What `open` returns. `status`, `position` and the waits work from any thread."""

    def __init__(self, database: StrPath, **options: Any) -> None:
        self.path = os.path.realpath(database)
        self.detect_types: int = options.get("detect_types", 0)
        try:
            super().__init__(uri(self.path), **{**options, "uri": True})
        except sqlite3.Error as error:
            raise_coded(error, str(error))
            raise
        watch()

    # Type checkers keep the inherited signatures.
    if not TYPE_CHECKING:
        commit = _explained(sqlite3.Connection.commit)
        rollback = _explained(sqlite3.Connection.rollback)
        backup = _explained(sqlite3.Connection.backup)
        blobopen = _explained(sqlite3.Connection.blobopen)
        __exit__ = _explained(sqlite3.Connection.__exit__)

        def cursor(self, factory: type[sqlite3.Cursor] = Cursor) -> sqlite3.Cursor:
            return super().cursor(factory)

        # The inherited shortcuts return plain cursors, whose later rows would fail without a code.
        def execute(self, *arguments):
            return super().cursor(Cursor).execute(*arguments)

        def executemany(self, *arguments):
            return super().cursor(Cursor).executemany(*arguments)

        def executescript(self, *arguments):
            return super().cursor(Cursor).executescript(*arguments)

    def enqueue(
        self,
        queue: str,
        body: str | bytes,
        *,
        key: str | None = None,
        unique_key: str | None = None,
        group: str | None = None,
        priority: int | None = None,
        delay_seconds: float | None = None,
        ttl_seconds: int | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        """Inserts a message into the outbox. It is sent exactly once, when its commit is on the server.

        The options are those of `Queue.send`. A bad message raises `Error`, and the transaction stays open.
        """
        values = _outbox.row(
            queue,
            body,
            key=key,
            unique_key=unique_key,
            group=group,
            priority=priority,
            delay_seconds=delay_seconds,
            ttl_seconds=ttl_seconds,
            attributes=attributes,
        )
        _outbox.insert(self, values)

    def enable_outbox(self) -> None:
        """Lets a branch send its messages, including those that wait in it."""
        self.execute("SELECT highwater_enable_outbox()").fetchall()

    def status(self) -> dict[str, Any]:
        """The replication status, without a request to the server."""
        return dict(json.loads(call("SELECT highwater_status(?)", self.path)))

    def synced(self, timeout: float | None = None) -> None:
        """Waits until the server has every earlier commit. It does not commit.

        Raises `SyncedTimeout` after `timeout` seconds, and `Error` if the database has stopped or was taken over.
        """
        SyncWait(self, timeout).finish()

    async def asynced(self, timeout: float | None = None) -> None:
        """Like `synced`, without blocking the event loop. It can be cancelled."""
        await SyncWait(self, timeout).afinish()

    def position(self) -> str:
        """A token for `wait` on another machine. It covers the commits that the server has, so call `synced` first."""
        return str(call("SELECT highwater_position(?)", self.path))

    def wait(self, token: str | None = None, timeout: float | None = None) -> None:
        """Waits until new transactions see the token's commit. Without a valid token, they see every commit so far.

        Raises `WaitTimeout` after `timeout` seconds, and `Error` if the database cannot catch up.
        """
        _ReadWait(self, token, timeout).finish()

    async def await_position(self, token: str | None = None, timeout: float | None = None) -> None:
        """Like `wait`, without blocking the event loop. It can be cancelled."""
        await _ReadWait(self, token, timeout).afinish()


class SyncWait:
    def __init__(self, db: Connection, timeout: float | None) -> None:
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"the timeout must be None or at least 0 seconds, not {timeout}")
        self.db = db
        self.deadline = math.inf if timeout is None else time.monotonic() + timeout
        self.point = self.begin()

    def begin(self) -> Any:
        return call("SELECT highwater_sync_point(?)", self.path())

    def timed_out(self, why: str) -> Error:
        return SyncedTimeout(f"synced_timeout: the server has not confirmed yet; replication continues{why}")

    def finish(self) -> None:
        while self.point != _REACHED and not self.until(time.monotonic() + _SLICE_SECONDS):
            pass

    async def afinish(self) -> None:
        if self.point == _REACHED:
            return
        if await asyncio.get_running_loop().run_in_executor(None, self.until, time.monotonic() + _SLICE_SECONDS):
            return
        # Polling keeps an outage from occupying the executor's threads.
        while not self.until(0):
            await asyncio.sleep(0.02)

    def path(self) -> str:
        # Raises on a closed connection, whose database the extension would reopen for each call.
        _ = self.db.total_changes
        return self.db.path

    def until(self, moment: float) -> bool:
        milliseconds = max(0, math.ceil((min(moment, self.deadline) - time.monotonic()) * 1000))
        if call("SELECT highwater_sync_wait(?, ?, ?)", self.path(), self.point, milliseconds):
            return True
        if time.monotonic() >= self.deadline:
            state = self.db.status()["replication"]
            why = f" ({state['condition']}: {state['last_error']})" if state["condition"] else ""
            raise self.timed_out(why)
        return False


class CommitWait(SyncWait):
    """Needs the server only if commits are pending. It does not prove that this machine is still the writer."""

    def begin(self) -> Any:
        return call("SELECT highwater_sync_point(?, 1)", self.path())


class _ReadWait(SyncWait):
    def __init__(self, db: Connection, token: str | None, timeout: float | None) -> None:
        if token is not None and not isinstance(token, str):
            raise TypeError(f"the token must be a string from position(), or None, not {type(token).__name__}")
        # SQLite cannot bind every string that a client can send.
        self.token = token if token and token.isascii() else None
        super().__init__(db, timeout)

    def begin(self) -> Any:
        return call("SELECT highwater_wait_point(?, ?)", self.path(), self.token)

    def timed_out(self, why: str) -> Error:
        return WaitTimeout(f"wait_timeout: the database has not caught up with its stream{why}")


@contextmanager
def taking_over(db: sqlite3.Connection, when: Literal["vacant", "never"]) -> Iterator[None]:
    """Limits when a transaction that begins in the block makes a standby the writer."""
    earlier = sqlite3.Cursor(db).execute("PRAGMA highwater_takeover").fetchall()[0][0]
    db.execute(f"PRAGMA highwater_takeover = {when}").fetchall()
    try:
        yield
    finally:
        # Django closes a connection that it cannot roll back.
        with suppress(sqlite3.ProgrammingError):
            db.execute(f"PRAGMA highwater_takeover = {os.fsdecode(earlier)}").fetchall()


def uri(path: StrPath) -> str:
    return Path(path).resolve().as_uri() + "?vfs=highwater"


def open(
    url: str,
    path: StrPath | None = None,
    *,
    token: str | None = None,
    token_file: StrPath | None = None,
    ca_file: StrPath | None = None,
    nodes: Sequence[str] | None = None,
    max_pending_bytes: int | None = None,
    role: Literal["replica", "failover", "single"] | None = None,
    **options: Any,
) -> Connection:
    """Opens the database of the stream at `url`, after binding, restoring or catching up `path` as needed.

    `path` defaults to the URL's last segment plus `.db`. `role` is stored with the file, and holds for every process.
    Other options go to `sqlite3.connect`.
    """
    if path is None:
        path = Path(unquote(urlsplit(url).path)).name + ".db"
    if os.fspath(path) in ("", ":memory:") or os.fspath(path).startswith("file:"):
        raise ValueError(f"path must be a file name, not {path!r}")
    path = os.path.realpath(path)
    settings = dict(token=token, token_file=token_file, ca_file=ca_file, max_pending_bytes=max_pending_bytes)
    encoded = json.dumps({**settings, "nodes": nodes, "role": role, "open": True}, default=os.fspath)
    bound: Future[str] = Future()

    def bind() -> None:
        try:
            bound.set_result(call("SELECT highwater_bind(?, ?, ?)", path, url, encoded))
        except Exception as error:
            bound.set_exception(error)

    # On a thread, so that Ctrl-C works during a long restore.
    threading.Thread(target=bind, daemon=True).start()
    bound.result()
    return Connection(path, **options)


@contextmanager
def gate(db: Connection, timeout: float | None = None) -> Iterator[Connection]:
    """Commits at the end of the block and waits for `synced`. An exception rolls back."""
    with db:
        yield db
    db.synced(timeout)


@asynccontextmanager
async def agate(db: Connection, timeout: float | None = None) -> AsyncIterator[Connection]:
    """Like `gate`, with `asynced`."""
    with db:
        yield db
    await db.asynced(timeout)
