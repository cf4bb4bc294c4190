"""One HTTP exchange on a kept-alive connection, blocking or with asyncio.

The client is written once, as coroutines that wait only through a `Network`. With `BlockingNetwork` they never
suspend, so `complete` runs them without an event loop. Libraries are imported at the first request.
"""

import contextlib
import functools
import importlib.util
import os
import ssl
import time
import weakref
from collections.abc import Coroutine, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol, TypeVar
from urllib.parse import urlsplit

from .settings import trust

if TYPE_CHECKING:
    import asyncio

    import httpx

T = TypeVar("T")

# Below the idle timeout of the server and of common proxies, so that neither closes a connection as it is reused.
_KEEP_ALIVE_SECONDS = 4
_ASYNC_CONNECTIONS_MAX = 100


@dataclass(frozen=True)
class Request:
    method: str
    url: str
    headers: dict[str, str]
    body: bytes | None
    timeout_seconds: float


@dataclass(frozen=True)
class Response:
    status: int
    body: bytes
    retry_after: str


class NoResponse(Exception):
    """Unless `sent` is true, the server got nothing."""

    def __init__(self, cause: BaseException, sent: bool) -> None:
        super().__init__(str(cause) or type(cause).__name__)
        self.sent = sent
        self.tls = _is_tls_failure(cause)
        self.other_protocol = _is_other_protocol(cause)


class Network(Protocol):
    async def exchange(self, request: Request) -> Response: ...

    async def sleep(self, seconds: float) -> None: ...


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that waits only through a `BlockingNetwork`."""
    try:
        coroutine.send(None)
    except StopIteration as finished:
        result: T = finished.value
        return result
    raise RuntimeError("a blocking request was suspended")


class _Connections:
    """Each request borrows a transport of its own: HTTPX's shared pool slows down with every connection."""

    _ca_file: str | None = None

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext:
        return trust(self._ca_file)

    def _options(self, request: Request) -> dict[str, Any]:
        import httpx

        # Loading the system's roots is slow. The empty context trusts nobody.
        context = self._tls if request.url.startswith("https:") else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        return {"verify": context, "limits": httpx.Limits(keepalive_expiry=_KEEP_ALIVE_SECONDS)}


class BlockingNetwork(_Connections):
    def __init__(self, ca_file: str | None = None) -> None:
        self._ca_file = ca_file
        # By process, because a forked child must not use its parent's sockets, and by scheme.
        self._idle: dict[tuple[int, str], list[httpx.HTTPTransport]] = {}
        weakref.finalize(self, _close_all, self._idle)

    async def exchange(self, request: Request) -> Response:
        if not _has_httpx():
            return self._exchange_without_httpx(request)
        import httpx

        prepared = _prepare(request)
        idle = self._idle.setdefault((os.getpid(), prepared.url.scheme), [])
        try:
            transport = idle.pop()
        except IndexError:
            transport = httpx.HTTPTransport(**self._options(request))
        try:
            with _translated_errors():
                response = transport.handle_request(prepared)
                return Response(response.status_code, response.read(), response.headers.get("Retry-After", ""))
        finally:
            idle.append(transport)

    def _exchange_without_httpx(self, request: Request) -> Response:
        """For the package used from a checkout, without its dependencies. Opens a connection each time."""
        import http.client

        url, timeout, sent = urlsplit(request.url), request.timeout_seconds, False
        if url.scheme == "http":
            connection = http.client.HTTPConnection(url.netloc, timeout=timeout)
        else:
            connection = http.client.HTTPSConnection(url.netloc, timeout=timeout, context=self._tls)
        try:
            with contextlib.closing(connection):
                connection.connect()
                sent = True
                target = url._replace(scheme="", netloc="").geturl()
                connection.request(request.method, target, request.body, request.headers)
                response = connection.getresponse()
                return Response(response.status, response.read(), response.getheader("Retry-After", ""))
        except (OSError, http.client.HTTPException) as error:
            raise NoResponse(error, sent) from None

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def close(self) -> None:
        _close_all(self._idle)


class AsyncNetwork(_Connections):
    def __init__(self) -> None:
        # Connections belong to the event loop that opened them.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._idle: dict[str, list[httpx.AsyncHTTPTransport]] = {}

    async def exchange(self, request: Request) -> Response:
        import asyncio

        import httpx

        if self._loop is not asyncio.get_running_loop():
            self._loop = asyncio.get_running_loop()
            self._idle = {}
            self._permits = asyncio.Semaphore(_ASYNC_CONNECTIONS_MAX)
        prepared = _prepare(request)
        idle = self._idle.setdefault(prepared.url.scheme, [])
        async with self._permits:
            transport = idle.pop() if idle else httpx.AsyncHTTPTransport(**self._options(request))
            try:
                with _translated_errors():
                    response = await transport.handle_async_request(prepared)
                    body = await response.aread()
                    return Response(response.status_code, body, response.headers.get("Retry-After", ""))
            finally:
                idle.append(transport)

    async def sleep(self, seconds: float) -> None:
        import asyncio

        await asyncio.sleep(seconds)

    async def close(self) -> None:
        import asyncio

        if self._loop is asyncio.get_running_loop():
            for idle in list(self._idle.values()):
                while idle:
                    await idle.pop().aclose()


def _close_all(idle: "dict[tuple[int, str], list[httpx.HTTPTransport]]") -> None:
    for transports in list(idle.values()):
        with contextlib.suppress(IndexError):
            while True:
                transports.pop().close()


@functools.cache
def _has_httpx() -> bool:
    return importlib.util.find_spec("httpx") is not None


def _prepare(request: Request) -> "httpx.Request":
    import httpx

    extensions = {"timeout": httpx.Timeout(request.timeout_seconds).as_dict()}
    return httpx.Request(
        request.method, request.url, headers=request.headers, content=request.body, extensions=extensions
    )


@contextlib.contextmanager
def _translated_errors() -> Iterator[None]:
    import httpx

    try:
        yield
    except (httpx.ConnectError, httpx.ConnectTimeout) as error:
        raise NoResponse(error, sent=False) from None
    except (httpx.RequestError, OSError) as error:
        raise NoResponse(error, sent=True) from None


def _is_tls_failure(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, OSError):
        error = error.__cause__ or error.__context__
    return isinstance(error, ssl.SSLError) and error.errno == ssl.SSL_ERROR_SSL


def _is_other_protocol(error: BaseException) -> bool:
    """Whether the first line of the response is not HTTP, as http.client or HTTPX's parser reports it."""
    first_line_errors = ("illegal request line", "illegal status line")
    return type(error).__name__ == "BadStatusLine" or str(error).startswith(first_line_errors)
