"""The Django database engine `highwater_db.django`, and its middleware."""

from .middleware import SyncedMiddleware

__all__ = ["SyncedMiddleware"]
