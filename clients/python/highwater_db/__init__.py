"""Replicated SQLite databases and queues on a Highwater server."""

from ._branch import Branch, branch
from ._connection import Connection, Cursor, agate, gate, open
from ._extension import Error, SyncedTimeout, load, loadable_path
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
)

__all__ = [
    "AsyncQueue",
    "Branch",
    "Connection",
    "Cursor",
    "Error",
    "Message",
    "NewMessage",
    "Origin",
    "PermanentFailure",
    "Queue",
    "QueueError",
    "RetryAfter",
    "Settlement",
    "SyncedTimeout",
    "agate",
    "branch",
    "gate",
    "load",
    "loadable_path",
    "open",
]
