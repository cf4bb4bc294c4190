"""The Django database engine `highwater_db.django`, and its middleware."""

from .middleware import SyncedMiddleware
from .read_your_writes import ReadYourWritesMiddleware

__all__ = ["ReadYourWritesMiddleware", "SyncedMiddleware"]
