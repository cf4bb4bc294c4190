"""Queue clients and workers, blocking and for asyncio."""

from .messages import Message, NewMessage, PermanentFailure, RetryAfter, Settlement
from .queues import AsyncQueue, Queue
from .transport import QueueError

__all__ = ["AsyncQueue", "Message", "NewMessage", "PermanentFailure", "Queue", "QueueError", "RetryAfter", "Settlement"]
