"""Lets a browser read its own writes on any machine, with a cookie that holds a position token."""

import logging
from typing import Any
from urllib.parse import quote

from django.conf import settings
from django.db import connections
from django.http import HttpRequest, HttpResponse

from .._connection import Connection
from .._errors import Error
from ._databases import hold
from .middleware import SyncedMiddleware

_SAFE_METHODS = ("GET", "HEAD", "OPTIONS")


class ReadYourWritesMiddleware(SyncedMiddleware):
    """Use it in place of `SyncedMiddleware`, first in MIDDLEWARE."""

    def __call__(self, request: HttpRequest) -> Any:
        if self.is_async:
            return self._acall(request)
        try:
            visit = _Visit(request)
            for db, token in visit.waits():
                db.wait(token, self.timeout)
        except Error as error:
            return _unavailable(error)
        return visit.finish(super().__call__(request))

    async def _acall(self, request: HttpRequest) -> HttpResponse:
        try:
            visit = _Visit(request)
            for db, token in visit.waits():
                await db.await_position(token, self.timeout)
        except Error as error:
            return _unavailable(error)
        return visit.finish(await super()._acall(request))


class _Visit:
    """One request's use of the replicated databases, which are keyed by the names of their cookies."""

    def __init__(self, request: HttpRequest) -> None:
        self._request = request
        self._is_unsafe = request.method not in _SAFE_METHODS
        self._databases = {
            f"highwater_{quote(wrapper.alias, safe='')}": hold(wrapper.settings_dict)
            for wrapper in connections.all()
            if hasattr(wrapper, "is_test_database") and not wrapper.is_test_database()
        }
        self._positions = {name: db.position() for name, db in self._databases.items()}

    def waits(self) -> list[tuple[Connection, str | None]]:
        waits: list[tuple[Connection, str | None]] = []
        for name, db in self._databases.items():
            if self._is_unsafe and db.status()["standby"]:
                # What a view reads before it takes over must be current.
                waits.append((db, None))
            elif name in self._request.COOKIES:
                waits.append((db, self._request.COOKIES[name]))
        return waits

    def finish(self, response: HttpResponse) -> HttpResponse:
        """A replica's reads set no cookie, because a slow one would replace the token of a later write."""
        for name, db in self._databases.items():
            try:
                position = db.position()
                may_have_written = self._is_unsafe or (position != self._positions[name] and not db.status()["standby"])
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
