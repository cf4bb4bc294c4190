"""Applies each message's writes to a replicated database exactly once.

The handler runs in one transaction with a marker of its message. The message is acked only after that transaction
is on the server. SQLite's write lock orders the handlers of all tasks, threads and processes.
"""

import asyncio
import contextlib
import inspect
import logging
import math
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Protocol

from .._connection import Connection, SyncWait, taking_over
from .._errors import BacklogFull, Error, Fenced, coded, sqlite_code
from .messages import Message, PermanentFailure
from .runners import reject_awaitable
from .worker import Job, Released, Worker

_log = logging.getLogger("highwater_db")

# Longer than the longest delay plus the longest retention of a queue, 14 days each.
_MARKER_SECONDS = 30 * 24 * 3600
_LOCK_POLL_SECONDS_MAX = 0.025
_LOCK_WARNING_SECONDS = 5
_SYNC_POLL_SECONDS = 0.1

# The Node.js package uses the same table.
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS main.highwater_inbox (queue TEXT NOT NULL, message TEXT NOT NULL, "
    "processed_at INTEGER NOT NULL, PRIMARY KEY (queue, message)) WITHOUT ROWID",
    "CREATE INDEX IF NOT EXISTS main.highwater_inbox_age ON highwater_inbox (processed_at)",
)
# Both statements also consult the server's time of the send, so that one wrong clock cannot expire a marker.
_MARK = "INSERT OR IGNORE INTO main.highwater_inbox VALUES (?, ?, max(unixepoch(), unixepoch(?)))"
_PRUNE = (
    "DELETE FROM main.highwater_inbox WHERE (queue, message) IN (SELECT queue, message FROM main.highwater_inbox "
    f"WHERE processed_at < min(unixepoch(), unixepoch(?)) - {_MARKER_SECONDS} LIMIT 16)"
)
_HAS_TABLE = "SELECT 1 FROM main.sqlite_schema WHERE name = 'highwater_inbox'"
_HAS_OUTBOX = "SELECT 1 FROM main.sqlite_schema WHERE name = 'highwater_outbox'"
_UNSENT = "SELECT 1 FROM main.highwater_outbox WHERE queue = ? AND NOT highwater_sent(id, queue, stamp) LIMIT 1"
_IS_MARKED = "SELECT 1 FROM main.highwater_inbox WHERE queue = ? AND message = ?"


class Database(Protocol):
    """Where a handler's connection and transaction come from."""

    @property
    def replicated(self) -> Connection:
        """A connection that outlasts the worker, for its status and sync waits."""

    def connect(self, message: Message) -> AbstractContextManager[sqlite3.Connection]: ...

    def transaction(self, db: sqlite3.Connection) -> AbstractContextManager[object]: ...


class Inbox:
    """If `blocking`, its coroutines never suspend, and `complete` runs them on the handler's thread."""

    def __init__(self, worker: Worker, database: Database, blocking: bool) -> None:
        self._worker = worker
        self._database = database
        self._blocking = blocking
        worker.has_unsent = self._has_unsent
        role = database.replicated.status()["configured_role"]
        if role == "replica":
            raise coded("replica: an inbox must be writable; run the worker on the writer")
        self._fails_over = role == "failover"
        if self._fails_over:
            worker.is_standby = self._has_other_writer

    def _has_other_writer(self) -> bool:
        status = self._database.replicated.status()
        return bool(status["standby"] and not status["vacant"])

    def _has_unsent(self) -> bool:
        with contextlib.closing(Connection(self._database.replicated.path)) as db:
            return bool(db.execute(_HAS_OUTBOX).fetchall() and db.execute(_UNSENT, [self._worker.queue]).fetchall())

    async def apply(self, job: Job, handler: Callable[..., object]) -> None:
        """Calls `handler(message, db)` unless the message has a marker, commits, and waits for the server."""
        self._worker.mark_waiting(job)
        with self.stopping_with_database(), self._database.connect(job.message) as db:
            pause_seconds = 0.001
            warn_at = time.monotonic() + _LOCK_WARNING_SECONDS
            while not await self._commit(job, db, handler):
                if time.monotonic() > warn_at:
                    _log.warning("message %s waits for the write lock; is a transaction still open?", job.message.id)
                    warn_at = math.inf
                await self._sleep(pause_seconds)
                pause_seconds = min(2 * pause_seconds, _LOCK_POLL_SECONDS_MAX)
        # A duplicate waits too, because its marker may be only local.
        await self.synced(job)

    async def synced(self, job: Job) -> None:
        """Waits for the server until the job is cancelled."""
        self._worker.mark_waiting(job)
        with self.stopping_with_database():
            if not self._blocking:
                await self._database.replicated.asynced()
                return
            wait = SyncWait(self._database.replicated, None)
            while job.cancellation is None and not wait.until(time.monotonic() + _SYNC_POLL_SECONDS):
                pass

    @contextlib.contextmanager
    def stopping_with_database(self) -> Iterator[None]:
        """A fenced or full database would fail every message until it is dead, so the worker ends and releases them."""
        try:
            yield
        except Exception as error:
            ownership = self._database.replicated.status()["ownership"]
            if ownership["state"] == "stopped":
                self._worker.abort(coded(f"{ownership['reason']}: {ownership['text']}"))
            elif isinstance(error, Fenced):
                # The database is a standby now. The new writer's worker gets the message, and finds any marker.
                raise Released from None
            elif sqlite_code(error) == sqlite3.SQLITE_FULL:
                kind = BacklogFull if isinstance(error, BacklogFull) else Error
                self._worker.abort(kind(f"full: the inbox cannot be written: {error}"))
            raise

    async def _sleep(self, seconds: float) -> None:
        if self._blocking:
            time.sleep(seconds)
        else:
            await asyncio.sleep(seconds)

    async def _commit(self, job: Job, db: sqlite3.Connection, handler: Callable[..., object]) -> bool:
        """False if another connection has the write lock, or a standby missed a commit of the previous writer."""
        if job.cancellation is not None or self._worker.stopping() or self._worker.is_standby():
            raise Released
        in_handler = False
        takeover = taking_over(db, "vacant") if self._fails_over else contextlib.nullcontext()
        try:
            with takeover, self._database.transaction(db):
                is_new = self._mark(db, job.message)
                # It may have stepped down while this waited for the lock.
                if self._fails_over and self._database.replicated.status()["standby"]:
                    raise Released
                if is_new:
                    in_handler = True
                    await self._handle(job, db, handler)
                    in_handler = False
        except Exception as error:
            if in_handler or sqlite_code(error) & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            return False
        return True

    def _mark(self, db: sqlite3.Connection, message: Message) -> bool:
        """False for a duplicate. It writes first, so that a deferred transaction also waits for the lock."""
        marker = (self._worker.queue, _identity(message), message.sent_at)
        try:
            is_new = db.execute(_MARK, marker).rowcount == 1
        except sqlite3.OperationalError as error:
            if "no such table" not in str(error):
                raise
            for statement in _SCHEMA:
                db.execute(statement)
            is_new = db.execute(_MARK, marker).rowcount == 1
        if is_new:
            db.execute(_PRUNE, [message.sent_at])
        return is_new

    async def _handle(self, job: Job, db: sqlite3.Connection, handler: Callable[..., object]) -> None:
        db.execute("SAVEPOINT highwater_inbox")
        self._worker.mark_running(job)
        try:
            with _revocable(job, db):
                result = handler(job.message, db)
                if self._blocking:
                    reject_awaitable(self._worker, result)
                elif inspect.isawaitable(result):
                    await result
        except Exception:
            self._release_savepoint(db, job.message)
            raise
        if not self._release_savepoint(db, job.message):
            raise sqlite3.OperationalError("the inbox's transaction was rolled back while the handler ran")
        self._worker.mark_waiting(job)
        if job.cancellation is not None:
            # The handler may have returned without doing its work.
            raise Released

    def _release_savepoint(self, db: sqlite3.Connection, message: Message) -> bool:
        """False if the transaction was rolled back."""
        try:
            db.execute("RELEASE highwater_inbox")
        except sqlite3.OperationalError as error:
            if "no such savepoint" not in str(error):
                raise
            # The rollback may have taken the table with it.
            if message.cancelled.is_set() or not db.execute(_HAS_TABLE).fetchall():
                return False
            if db.execute(_IS_MARKED, (self._worker.queue, _identity(message))).fetchall():
                # A retry would be acked as a duplicate, and hide that writes are missing.
                raise PermanentFailure("the handler committed the inbox's transaction itself") from None
            return False
        return True


def reject_branch(db: sqlite3.Connection) -> None:
    """Queues are not branched, so a preview's worker would take production's messages."""
    if not sqlite3.Cursor(db).execute("SELECT highwater_outbox_is_enabled()").fetchall()[0][0]:
        raise Error("branch: a worker on a branch could take production's messages; enable the branch's outbox first")


def _identity(message: Message) -> str:
    if message.origin is not None:
        commit, row = message.origin.sequence
        return f"{message.origin.source}/{commit}/{row}"
    # IDs are reused after the server is restored from a backup.
    return f"{message.id}@{message.sent_at}"


@contextlib.contextmanager
def _revocable(job: Job, db: sqlite3.Connection) -> Iterator[None]:
    """A handler that the worker abandons loses the write lock and cannot write again."""
    lock = threading.Lock()
    running = True

    def revoke() -> None:
        with lock:
            if running:
                _revoke(db)

    # On a thread, because it waits for the handler's current statement.
    job.on_abandon = lambda: threading.Thread(target=revoke, name="highwater-revoke", daemon=True).start()
    try:
        yield
    finally:
        with lock:
            running = False


def _revoke(db: sqlite3.Connection) -> None:
    db.execute("PRAGMA query_only = ON")
    sqlite3.Connection.rollback(db)


class HandlerConnection(Connection):
    """What a handler writes to. The inbox ends its transaction, so `with db:` is a savepoint."""

    def __enter__(self) -> "HandlerConnection":
        self.execute("SAVEPOINT highwater_block")
        return self

    def __exit__(self, error_type: object, *_: object) -> Any:
        if error_type is not None and self.in_transaction:
            self.execute("ROLLBACK TO highwater_block")
        if self.in_transaction:
            self.execute("RELEASE highwater_block")
        return False

    def __del__(self) -> None:
        """The connection of a cancelled handler stays open until its last user is gone."""
        with contextlib.suppress(sqlite3.Error):
            self.close()

    def _reject(self, *_: object) -> Any:
        raise sqlite3.ProgrammingError(
            "a handler cannot call commit, rollback or executescript: return to commit, or raise to roll back"
        )

    commit = rollback = executescript = _reject


class OwnConnections:
    """Gives each message a connection with the settings of the application's, which stays free for other uses."""

    def __init__(self, db: Connection, handler: Callable[..., object]) -> None:
        if not isinstance(db, Connection):
            raise TypeError("inbox must be a connection from highwater_db.open")
        try:
            # Some built-in functions have no signature.
            with contextlib.suppress(ValueError):
                inspect.signature(handler).bind("message", "db")
        except TypeError:
            raise TypeError("with an inbox, the handler takes two arguments: the message and a connection") from None
        reject_branch(db)
        self.replicated = db
        self._pragmas: dict[str, int] = {}
        cursor = sqlite3.Cursor(db)
        for name in ("foreign_keys", "recursive_triggers", "synchronous"):
            self._pragmas[name] = cursor.execute(f"PRAGMA {name}").fetchall()[0][0]

    @contextlib.contextmanager
    def connect(self, message: Message) -> Iterator[sqlite3.Connection]:
        model = self.replicated
        db = HandlerConnection(model.path, detect_types=model.detect_types, check_same_thread=False)
        try:
            db.row_factory = model.row_factory
            db.text_factory = model.text_factory
            for name, value in self._pragmas.items():
                db.execute(f"PRAGMA {name} = {value}")
            # The inbox polls for the lock, so that the wait can be cancelled and never blocks an event loop.
            db.execute("PRAGMA busy_timeout = 0")
            yield db
        finally:
            # A cancelled task may have left a thread that uses the connection, and closing it would crash that.
            if message.cancelled.is_set():
                _revoke(db)
            else:
                db.close()

    @contextlib.contextmanager
    def transaction(self, db: sqlite3.Connection) -> Iterator[None]:
        db.execute("BEGIN IMMEDIATE")
        try:
            yield
            Connection.commit(db)
        finally:
            sqlite3.Connection.rollback(db)
