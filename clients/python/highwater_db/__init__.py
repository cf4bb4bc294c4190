"""Replicated SQLite databases and queues on a Highwater server."""

from ._branch import Branch, branch
from ._connection import Connection, Cursor, agate, gate, open
from ._errors import BacklogFull, Error, Fenced, ReadOnlyReplica, SyncedTimeout, Unauthorized, WaitTimeout
from ._extension import load, loadable_path
from ._queue import (
    AsyncQueue,
    Message,
    NewMessage,
    Origin,
    PermanentFailure,
    Queue,
    QueueError,
    RetryAfter,
    Settlement,
    Snooze,
)
from ._token import stream_token

__all__ = [
    "AsyncQueue",
    "BacklogFull",
    "Branch",
    "Connection",
    "Cursor",
    "Error",
    "Fenced",
    "Message",
    "NewMessage",
    "Origin",
    "PermanentFailure",
    "Queue",
    "QueueError",
    "ReadOnlyReplica",
    "RetryAfter",
    "Settlement",
    "Snooze",
    "SyncedTimeout",
    "Unauthorized",
    "WaitTimeout",
    "agate",
    "branch",
    "gate",
    "load",
    "loadable_path",
    "open",
    "stream_token",
]
