"""A queue client: send, and a worker loop."""

import base64
import codecs
import functools
import http.client
import inspect
import json
import logging
import os
import ssl
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

_log = logging.getLogger("highwater_db")

# How long the server may hold a write. A socket times out after twice that.
_WAIT_SECONDS = 5
_RETRY_PAUSE_SECONDS = 0.2


class QueueError(Exception):
    """A failed request. It had no effect unless `unconfirmed` is true. `status` is 0 without a response."""

    def __init__(self, code: str, detail: str, status: int = 0, unconfirmed: bool = False) -> None:
        super().__init__(code, detail)
        self.code, self.status, self.unconfirmed = code, status, unconfirmed
        self.transient = unconfirmed or code == "unreachable" or status in (429, 503, 507)
        self.retry_after = _RETRY_PAUSE_SECONDS

    def __str__(self) -> str:
        return ": ".join(self.args) + ("; the outcome is unknown" if self.unconfirmed else "")


@dataclass(frozen=True)
class Message:
    id: str
    body: str | bytes
    attempts: int
    attributes: Mapping[str, str]
    key: str | None
    group: str | None


class Queue:
    """An existing queue. `url`, `token` and `nodes` default to the HIGHWATER_ variables. Threads may share it."""

    def __init__(
        self,
        name: str,
        url: str | None = None,
        *,
        token: str | None = None,
        nodes: Sequence[str] | None = None,
        retry_for: float = 30,
    ) -> None:
        if nodes is None:
            nodes = os.environ.get("HIGHWATER_NODES", "")
        others = nodes.replace(",", " ").split() if isinstance(nodes, str) else nodes
        first = _server(url or os.environ.get("HIGHWATER_URL") or "http://127.0.0.1:4437")
        # HTTPS never fails over to HTTP.
        self._servers = [first, *(node for node in map(_server, others) if node.scheme in (first.scheme, "https"))]
        self._path, self._token, self._retry_for = "/v1/queues/" + quote(name, safe=""), token, retry_for
        self._current = 0

    def send(
        self,
        body: str | bytes,
        *,
        key: str | None = None,
        group: str | None = None,
        priority: int | None = None,
        delay_seconds: int | None = None,
        ttl_seconds: int | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> str:
        """Stores a message and returns its ID. An unconfirmed send is retried only with a dedup `key`."""
        begun = time.monotonic()

        def within_dedup_window() -> bool:
            try:
                window = 0 if key is None else self._request("")["dedupWindowSeconds"]
            except QueueError:
                return False
            return time.monotonic() - begun + _WAIT_SECONDS < window

        message = {
            "body": body if isinstance(body, str) else base64.b64encode(body).decode(),
            "encoding": "text" if isinstance(body, str) else "base64",
            "key": key,
            "group": group,
            "priority": priority,
            "delaySeconds": delay_seconds,
            "ttlSeconds": ttl_seconds,
            "attributes": dict(attributes or {}),
        }
        given = {name: value for name, value in message.items() if value is not None}
        return str(self._request("/messages", given, within_dedup_window)["id"])

    def work(
        self,
        handler: Callable[[Message], object],
        *,
        lease_seconds: int | None = None,
        until_empty: bool = False,
        stop: threading.Event | None = None,
    ) -> None:
        """Calls `handler` for each message until `stop` is set, and extends the lease while it runs.

        A return acks the message, an exception nacks it, and Ctrl-C releases it.
        """
        stop = stop or threading.Event()
        while not stop.is_set():
            try:
                lease_seconds = lease_seconds or int(self._request("", stop=stop)["leaseSeconds"])
                wait = 0 if until_empty else 2
                receive = {"waitSeconds": wait, "leaseSeconds": lease_seconds, "receiveId": uuid.uuid4().hex}
                messages = self._request("/receive", receive, stop=stop)["messages"]
            except QueueError as error:
                if not error.transient:
                    raise
                _log.warning("cannot receive: %s", error)
                stop.wait(error.retry_after)
                continue
            if messages:
                self._handle(messages[0], handler, lease_seconds)
            elif until_empty:
                return

    def _handle(self, got: dict[str, Any], handler: Callable[[Message], object], lease_seconds: int) -> None:
        finished = threading.Event()

        def settle(action: str, **fields: object) -> bool:
            stop = finished if action in ("extend", "release") else None
            try:
                self._request(f"/{action}", {"lease": got["lease"], **fields}, stop=stop)
            except QueueError as error:
                if action != "extend" or not finished.is_set():
                    _log.warning("message %s may be delivered again: cannot %s: %s", got["id"], action, error)
                return error.transient
            return True

        def extend() -> None:
            while not finished.wait(lease_seconds / 3) and settle("extend", leaseSeconds=lease_seconds):
                pass

        body = base64.b64decode(got["body"]) if got["encoding"] == "base64" else got["body"]
        message = Message(got["id"], body, got["attempts"], got["attributes"], got.get("key"), got.get("group"))
        action, fields = "release", {}
        threading.Thread(target=extend, daemon=True).start()
        try:
            result = handler(message)
        except Exception as error:
            _log.exception("message %s failed on attempt %s", message.id, message.attempts)
            action, fields = "nack", {"reason": ascii(error)[:256]}
        else:
            # Its body has not run, so an ack would lose the message.
            if inspect.isawaitable(result):
                raise TypeError("the handler must not be async; wrap it in asyncio.run")
            action = "ack"
        finally:
            finished.set()
            settle(action, **fields)

    def _request(
        self,
        path: str,
        body: object = None,
        may_repeat: Callable[[], bool] = lambda: True,
        stop: threading.Event | None = None,
    ) -> dict[str, Any]:
        deadline, unconfirmed = time.monotonic() + self._retry_for, None
        while True:
            current = self._current
            try:
                return self._attempt(self._servers[current], path, body)
            except QueueError as error:
                unconfirmed = error if error.unconfirmed else unconfirmed
                if error.transient:
                    self._current = (current + 1) % len(self._servers)
                if (
                    not error.transient
                    or time.monotonic() + error.retry_after > deadline
                    or (stop or threading.Event()).wait(error.retry_after)
                    or (unconfirmed and not may_repeat())
                ):
                    # A later rejection says nothing about an earlier attempt.
                    raise unconfirmed or error from None

    def _attempt(self, server: SplitResult, path: str, body: object) -> dict[str, Any]:
        headers = {"Content-Type": "application/json", "Prefer": f"wait={_WAIT_SECONDS}"}
        if token := self._token or _read("HIGHWATER_TOKEN_FILE") or os.environ.get("HIGHWATER_TOKEN"):
            headers["Authorization"] = f"Bearer {token.strip()}"
        data = None if body is None else json.dumps(body).encode()
        # With a new connection, a node that is down certainly got nothing.
        connection, sent = self._connection(server), False
        try:
            with closing(connection):
                connection.connect()
                sent = True
                connection.request("POST" if data else "GET", server.path + self._path + path, data, headers)
                response = connection.getresponse()
                return _decode(response.status, response.read(), response.getheader("Retry-After", ""))
        except (OSError, http.client.HTTPException) as error:
            tls = isinstance(error, ssl.SSLError) and error.errno == ssl.SSL_ERROR_SSL
            code = "operation_unconfirmed" if sent else "tls" if tls else "unreachable"
            why = "this port does not use TLS; use an http:// URL" if "WRONG_VERSION_NUMBER" in str(error) else error
            raise QueueError(code, f"{server.geturl()}: {why}", unconfirmed=sent) from None

    def _connection(self, server: SplitResult) -> http.client.HTTPConnection:
        if server.scheme == "http":
            return http.client.HTTPConnection(server.netloc, timeout=2 * _WAIT_SECONDS)
        return http.client.HTTPSConnection(server.netloc, timeout=2 * _WAIT_SECONDS, context=self._tls)

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        if pem := _read("HIGHWATER_CA_FILE"):
            context.load_verify_locations(cadata=pem.encode("ascii", "ignore").decode())
        return context


def _decode(status: int, data: bytes, retry_after: str) -> dict[str, Any]:
    try:
        value = dict(json.loads(data))
    except (ValueError, TypeError):
        value = {}
    if status == 204 or (status < 300 and value):
        return value
    # A proxy's 408 or 503 does not prove that nothing happened.
    ours = "code" in value and "requestId" in value
    rejected = ours if status in (408, 503, 507) else 300 <= status < 500
    detail = value.get("detail", f"status {status} is not from Highwater's queue API; check the URL")
    error = QueueError(value["code"] if ours else "unknown", str(detail), status, not rejected)
    if status == 429 and retry_after.isdecimal():
        error.retry_after = max(error.retry_after, int(retry_after))
    raise error


def _server(url: str) -> SplitResult:
    url = url.strip().rstrip("/")
    server = urlsplit(f"http://127.0.0.1{url}" if url[:1] == ":" and url[1:].isdecimal() else url)
    if server.scheme not in ("http", "https") or not server.hostname:
        raise ValueError(f"{url!r} is not a server URL such as http://127.0.0.1:4437")
    return server


def _read(variable: str) -> str:
    """The text of the file that an environment variable names, if it is set."""
    data = Path(path).read_bytes() if (path := os.environ.get(variable)) else b""
    return data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
