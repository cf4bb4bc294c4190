"""Queue clients and workers, blocking and for asyncio."""

from .messages import Message, NewMessage, Origin, PermanentFailure, RetryAfter, Settlement, Snooze
from .queues import AsyncQueue, Queue
from .transport import QueueError

__all__ = [
    "AsyncQueue",
    "Message",
    "NewMessage",
    "Origin",
    "PermanentFailure",
    "Queue",
    "QueueError",
    "RetryAfter",
    "Settlement",
    "Snooze",
]
