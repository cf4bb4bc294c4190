"""Holds each response until what it may reveal is on the server."""

import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.conf import settings
from django.http import HttpRequest, HttpResponse

from .._connection import Connection, SyncWait
from .._errors import Error, Fenced, SyncedTimeout
from ._databases import held


class SyncedMiddleware:
    """List it first in MIDDLEWARE, so that it covers the writes of other middleware."""

    sync_capable = async_capable = True

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        self.get_response = get_response
        self.timeout = getattr(settings, "HIGHWATER_SYNCED_TIMEOUT", 20)
        self.is_async = iscoroutinefunction(get_response)
        if self.is_async:
            markcoroutinefunction(self)

    def __call__(self, request: HttpRequest) -> Any:
        if self.is_async:
            return self._acall(request)
        response = self.get_response(request)
        try:
            self._wait(request)
        except Error as error:
            return _failure(error)
        return self._gate_chunks(request, response, None)

    async def _acall(self, request: HttpRequest) -> HttpResponse:
        # The extension tracks reads by thread, and concurrent requests share this one.
        before = _depositions() if self._proves_ownership(request) else {}
        response = await self.get_response(request)
        try:
            await self._await(request)
            _check_depositions(before)
        except Error as error:
            return _failure(error)
        return self._gate_chunks(request, response, before)

    def _proves_ownership(self, request: HttpRequest) -> bool:
        return True

    def _begin_wait(self, request: HttpRequest, db: Connection) -> SyncWait:
        return SyncWait(db, self.timeout)

    def _wait(self, request: HttpRequest) -> None:
        for db in held():
            self._begin_wait(request, db).finish()

    async def _await(self, request: HttpRequest) -> None:
        for db in held():
            await self._begin_wait(request, db).afinish()

    def _gate_chunks(self, request: HttpRequest, response: HttpResponse, before: dict[str, int] | None) -> HttpResponse:
        """A generator can use the database after the view has returned, and on another thread. A file cannot."""
        if response.streaming and getattr(response, "file_to_stream", None) is None:
            if before is None:
                before = _depositions() if self._proves_ownership(request) else {}
            gate = self._achunks if response.is_async else self._chunks
            response.streaming_content = gate(request, response.streaming_content, before)
        return response

    def _chunks(self, request: HttpRequest, chunks: Iterator[bytes], before: dict[str, int]) -> Iterator[bytes]:
        for chunk in chunks:
            self._wait(request)
            _check_depositions(before)
            yield chunk
        self._wait(request)
        _check_depositions(before)

    async def _achunks(
        self, request: HttpRequest, chunks: AsyncIterator[bytes], before: dict[str, int]
    ) -> AsyncIterator[bytes]:
        async for chunk in chunks:
            await self._await(request)
            _check_depositions(before)
            yield chunk
        await self._await(request)
        _check_depositions(before)


def _check_depositions(before: dict[str, int]) -> None:
    if before and not before.items() <= _depositions().items():
        raise Fenced("fenced: another machine had taken the database over during this request")


def _depositions() -> dict[str, int]:
    """How often each database that can fail over has found itself replaced."""
    counts = {}
    for db in held():
        # The wait reports the error.
        with contextlib.suppress(Error):
            if (status := db.status()).get("configured_role") == "failover":
                counts[db.path] = status.get("depositions", 0)
    return counts


def _failure(error: Error) -> HttpResponse:
    logging.getLogger("highwater_db").error("response withheld: %s", error)
    status = 504 if isinstance(error, SyncedTimeout) else 500
    return HttpResponse("The outcome of this request is unknown.\n", status=status, content_type="text/plain")
