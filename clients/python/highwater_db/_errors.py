"""Errors with a code, and how they keep it inside the errors of sqlite3, Django and SQLAlchemy."""

import functools
import re
import sqlite3
import sys
from typing import Any, TypeVar, cast

_CODE = re.compile(r"(?:^|highwater: )(([a-z_]+): .*)", re.DOTALL)

E = TypeVar("E", bound=BaseException)


class Error(sqlite3.OperationalError):
    """An error with a `code` such as `fenced` or `backlog_full`."""

    @functools.cached_property
    def code(self) -> str:
        return str(self).partition(":")[0]


class SyncedTimeout(Error, TimeoutError):
    """The wait ended. The commits keep replicating."""


class WaitTimeout(Error, TimeoutError):
    """The database has not caught up in time, so a read could be stale."""


class ReadOnlyReplica(Error):
    """A replica cannot be written. Send the write to the writer."""


class Fenced(Error):
    """Another machine has taken the database over. Restart the process to catch up, unless it is a standby now."""


class BacklogFull(Error):
    """Too many commits wait for the server. Nothing was written, and reads still work."""


class Unauthorized(Error):
    """The API key is missing, unknown, revoked or expired."""


_CLASSES: dict[str, type[Error]] = {
    "backlog_full": BacklogFull,
    "expired": Fenced,
    "fenced": Fenced,
    "replica": ReadOnlyReplica,
    "synced_timeout": SyncedTimeout,
    "unauthorized": Unauthorized,
    "wait_timeout": WaitTimeout,
}


def sqlite_code(error: BaseException) -> int:
    """SQLite's extended result code, or 0. Django wraps the driver's errors."""
    return getattr(error, "sqlite_errorcode", 0) or getattr(error.__cause__, "sqlite_errorcode", 0)


def coded(text: str) -> Error:
    """The error for a text that starts with a code."""
    return _CLASSES.get(text.partition(":")[0], Error)(text)


def raise_coded(error: sqlite3.Error, text: str) -> None:
    """Raises an `Error` in place of `error` if `text` has a code."""
    if found := _CODE.search(text):
        if "sqlalchemy" in sys.modules:
            _register_with_sqlalchemy()
        replacement = with_code(error, found[2])
        replacement.args = (found[1],)
        raise replacement from None


def with_code(error: E, code: str) -> E:
    """A copy of `error` that is also an `Error` of this code, so that an `except` clause for either catches it."""
    copy = _create(type(error), _CLASSES.get(code, Error), error.args)
    vars(copy).update(vars(error), code=code)
    return cast(E, copy)


def _create(original: type, ours: type, arguments: tuple[Any, ...]) -> BaseException:
    """It skips `__init__`, whose parameters differ from class to class."""
    both = _subclass_of_both(original, ours)
    error = both.__new__(both)
    error.args = arguments
    return error


@functools.cache
def _subclass_of_both(original: type, ours: type) -> type[BaseException]:
    if issubclass(ours, original):
        return cast(type[BaseException], ours)

    def reduce(self: BaseException) -> tuple[Any, ...]:
        """Pickle cannot find this class by its name."""
        return _create, (original, ours, self.args), vars(self)

    return type(original.__name__, (original, ours), {"__module__": original.__module__, "__reduce__": reduce})


@functools.cache
def _register_with_sqlalchemy() -> None:
    """An engine knows only a function that returns connections, so the listener is for all engines."""
    import sqlalchemy

    sqlalchemy.event.listen(sqlalchemy.engine.Engine, "handle_error", _keep_code, retval=True)


def _keep_code(context: Any) -> BaseException | None:
    cause, wrapper = context.original_exception, context.sqlalchemy_exception
    if not isinstance(cause, Error) or wrapper is None or getattr(context, "chained_exception", None):
        return None
    error: BaseException = with_code(wrapper, cause.code)
    # SQLAlchemy builds the link to its manual from its own `code`.
    vars(error)["_code_str"] = getattr(wrapper, "_code_str", None)
    return error
