"""Replicated SQLite databases and queues on a Highwater server."""

from ._connection import Connection, Cursor, agate, gate, open
from ._extension import Error, SyncedTimeout, load, loadable_path
from ._queue import Message, Queue, QueueError

__all__ = [
    "Connection",
    "Cursor",
    "Error",
    "Message",
    "Queue",
    "QueueError",
    "SyncedTimeout",
    "agate",
    "gate",
    "load",
    "loadable_path",
    "open",
]
