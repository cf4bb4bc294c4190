"""One connection per database that lasts as long as the process.

Django's own connections belong to one thread or task, so the middleware waits on these.
"""

import functools
import os
from contextvars import ContextVar
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from .._connection import Connection, open

OPTIONS = ("url", "token", "token_file", "ca_file", "nodes", "max_pending_bytes", "role")

_held: dict[tuple[int, str, str], Connection] = {}


class ReadingRequest:
    """A request with a safe method, whose atomic blocks must not take the database over merely by beginning."""

    ran_on_standby = False
    must_repeat = False


reading_request: ContextVar[ReadingRequest | None] = ContextVar("highwater_reading_request", default=None)


def connect(settings: dict[str, Any]) -> Connection:
    options = {name: value for name, value in settings["OPTIONS"].items() if name in OPTIONS}
    if not options.get("url"):
        raise ImproperlyConfigured("The engine highwater_db.django needs the stream's URL in OPTIONS['url'].")
    return open(path=settings["NAME"], check_same_thread=False, **options)


def hold(settings: dict[str, Any]) -> Connection:
    key = (os.getpid(), str(settings["NAME"]), settings["OPTIONS"].get("url"))
    return _held.get(key) or _held.setdefault(key, connect(settings))


def held() -> list[Connection]:
    """Those of this process. A connection cannot be used after a fork."""
    return [db for (pid, _, _), db in _held.copy().items() if pid == os.getpid()]


@functools.cache
def role(db: Connection) -> str:
    """A role cannot change while the database is open."""
    return str(db.status()["configured_role"])


def release(settings: dict[str, Any]) -> None:
    """Closes the connection that `hold` opened, if any."""
    if db := _held.pop((os.getpid(), str(settings["NAME"]), settings["OPTIONS"].get("url")), None):
        db.close()
