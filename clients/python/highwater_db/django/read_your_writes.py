"""Lets a browser read its own writes on any machine, with a cookie that holds a position token."""

import contextlib
import logging
import sqlite3
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from django.conf import settings
from django.db import connections
from django.http import HttpRequest, HttpResponse

from .._connection import CommitWait, Connection, SyncWait
from .._errors import Error, sqlite_code
from ._databases import ReadingRequest, hold, reading_request
from .middleware import SyncedMiddleware

_SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
# What a request still gets after a long outage, in case that has just ended.
_WAIT_SECONDS_MIN = 0.05


class ReadYourWritesMiddleware(SyncedMiddleware):
    """Use it in place of `SyncedMiddleware`, first in MIDDLEWARE."""

    def __call__(self, request: HttpRequest) -> Any:
        if self.is_async:
            return self._acall(request)
        with _reading(request) as reading:
            response = self._run(request)
        return self._run(request) if reading.must_repeat else response

    async def _acall(self, request: HttpRequest) -> HttpResponse:
        with _reading(request) as reading:
            response = await self._arun(request)
        return await self._arun(request) if reading.must_repeat else response

    def process_exception(self, request: HttpRequest, error: Exception) -> HttpResponse | None:
        """A view that writes on GET can fail on a standby, after reading old rows. It then runs again as a write."""
        reading = reading_request.get()
        if reading is None or not reading.ran_on_standby or sqlite_code(error) & 0xFF != sqlite3.SQLITE_BUSY:
            return None
        reading.must_repeat = True
        # The session middleware saves nothing for this status.
        return HttpResponse(status=500)

    def _run(self, request: HttpRequest) -> HttpResponse:
        try:
            visit = _Visit(request)
            for db, token in visit.waits():
                db.wait(token, self._time_left(db))
        except Error as error:
            return _unavailable(error)
        return visit.finish(super().__call__(request))

    async def _arun(self, request: HttpRequest) -> HttpResponse:
        try:
            visit = _Visit(request)
            for db, token in visit.waits():
                await db.await_position(token, self._time_left(db))
        except Error as error:
            return _unavailable(error)
        return visit.finish(await super()._acall(request))

    def _proves_ownership(self, request: HttpRequest) -> bool:
        """The cookie orders a session's reads, so the writer serves them as a replica does."""
        return request.method not in _SAFE_METHODS

    def _begin_wait(self, request: HttpRequest, db: Connection) -> SyncWait:
        if not self._proves_ownership(request):
            return CommitWait(db, self._time_left(db))
        return SyncWait(db, self.timeout)

    def _time_left(self, db: Connection) -> float | None:
        """The timeout counts from the start of an outage, so that waiting requests do not occupy every thread."""
        if self.timeout is None:
            return None
        since_ms = db.status()["replication"]["since"]
        outage = max(0, time.time() - since_ms / 1000) if since_ms else 0
        return float(max(self.timeout - outage, min(self.timeout, _WAIT_SECONDS_MIN)))


@contextlib.contextmanager
def _reading(request: HttpRequest) -> Iterator[ReadingRequest]:
    reading = ReadingRequest()
    token = reading_request.set(reading if request.method in _SAFE_METHODS else None)
    try:
        yield reading
    finally:
        reading_request.reset(token)


class _Visit:
    """One request's use of the replicated databases, which are keyed by the names of their cookies."""

    def __init__(self, request: HttpRequest) -> None:
        self._request = request
        self._is_unsafe = reading_request.get() is None
        self._databases = {
            f"highwater_{quote(wrapper.alias, safe='')}": hold(wrapper.settings_dict)
            for wrapper in connections.all()
            if hasattr(wrapper, "is_test_database") and not wrapper.is_test_database()
        }
        self._statuses = {name: db.status() for name, db in self._databases.items()}
        self._positions = {name: db.position() for name, db in self._databases.items()}

    def _was_writer(self, name: str) -> bool:
        """Whether the machine was the writer at any time during the request."""
        before, now = self._statuses[name], self._databases[name].status()
        return bool(not before["standby"] or not now["standby"] or before["takeovers"] != now["takeovers"])

    def waits(self) -> list[tuple[Connection, str | None]]:
        waits: list[tuple[Connection, str | None]] = []
        for name, db in self._databases.items():
            status = self._statuses[name]
            if self._is_unsafe and (status["standby"] or status["replication"]["condition"]):
                # What a view reads before it takes over must be current. During an outage, a commit would only keep
                # this machine from serving reads.
                waits.append((db, None))
            elif name in self._request.COOKIES:
                waits.append((db, self._request.COOKIES[name]))
        return waits

    def finish(self, response: HttpResponse) -> HttpResponse:
        """A replica's reads set no cookie, because a slow one would replace the token of a later write."""
        for name, db in self._databases.items():
            try:
                position = db.position()
                may_have_written = self._is_unsafe or (position != self._positions[name] and self._was_writer(name))
            except Error:
                # The database has just stopped. An invalid token makes every read current.
                position = "current"
                may_have_written = True
            if may_have_written:
                response.set_cookie(
                    name,
                    position,
                    domain=settings.SESSION_COOKIE_DOMAIN,
                    secure=settings.SESSION_COOKIE_SECURE,
                    samesite=settings.SESSION_COOKIE_SAMESITE,
                    httponly=True,
                )
        return response


def _unavailable(error: Error) -> HttpResponse:
    logging.getLogger("highwater_db").error("request rejected: %s", error)
    text = "This server's database is not current. The request was not run.\n"
    return HttpResponse(text, status=503, content_type="text/plain", headers={"Retry-After": "1"})
