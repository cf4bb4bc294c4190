"""Requests to the queue API, with failover and the retries that are safe."""

import contextlib
import json
import math
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

from .._errors import with_code
from .network import Network, NoResponse, Request
from .settings import ADVICE, URL, explain_tls, read_token

# How long the server may hold a write. A socket times out after twice that.
WAIT_SECONDS = 5
_TIMEOUT_SECONDS = 2 * WAIT_SECONDS
_RETRY_PAUSE_SECONDS = 0.2
_PROBE_SECONDS_MAX = 1

# The URLs of the running test servers. A client without a URL of its own uses the last, even if it is older.
test_servers: list[str] = []


class QueueError(Exception):
    """A failed request. It had no effect unless `unconfirmed` is true. `status` is 0 without a response."""

    def __init__(self, code: str, detail: str, status: int = 0, unconfirmed: bool = False) -> None:
        super().__init__(code, detail)
        self.code, self.status, self.unconfirmed = code, status, unconfirmed
        self.transient = unconfirmed or code == "unreachable" or status in (429, 503, 507)
        self.retry_after = _RETRY_PAUSE_SECONDS

    def __str__(self) -> str:
        return ": ".join(self.args) + ("; the outcome is unknown" if self.unconfirmed else "")


class Transport:
    def __init__(
        self,
        network: Network,
        name: str,
        url: str | None,
        token: str | None,
        nodes: Sequence[str] | None,
        retry_for: float,
        token_file: str | None = None,
        *,
        root: str = "/v1/queues/",
    ) -> None:
        self.name = name
        self._token_file = token_file
        if nodes is None:
            nodes = os.environ.get("HIGHWATER_NODES", "")
        others = nodes.replace(",", " ").split() if isinstance(nodes, str) else nodes
        first = _server(url or os.environ.get("HIGHWATER_URL") or "http://127.0.0.1:4437")
        # HTTPS never fails over to HTTP.
        usable = [first, *(node for node in map(_server, others) if node.scheme in (first.scheme, "https"))]
        self._servers = _distinct(usable)
        # For each node that has timed out, until when the others are preferred.
        self._hung_until = [-math.inf] * len(self._servers)
        self._path, self._token, self._retry_for = root + segment(name), token, retry_for
        self._has_url = bool(url)
        self._network = network
        self._current = 0
        self._has_succeeded = False
        self._wrong_servers: set[SplitResult] = set()

    @property
    def retry_for(self) -> float:
        return self._retry_for

    async def request(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        may_repeat: Callable[[], Awaitable[bool]] | None = None,
        give_up: Callable[[], bool] = lambda: False,
        failover: float = _TIMEOUT_SECONDS,
        recover: bool = False,
    ) -> dict[str, Any]:
        """If there is another node, the first gets `failover` seconds. That doubles, in case all are only slow.

        With `recover`, another node is asked for an unknown outcome once more after `give_up`.
        """
        timeout = failover if len(self._servers) > 1 else _TIMEOUT_SECONDS

        def attempt() -> Awaitable[dict[str, Any]]:
            nonlocal timeout
            own_timeout = min(timeout, _TIMEOUT_SECONDS)
            timeout = 2 * own_timeout
            return self.attempt(method, path, body, own_timeout)

        try:
            return await self.retry(attempt, may_repeat, give_up)
        except QueueError as error:
            if not (recover and error.unconfirmed and give_up() and len(self._servers) > 1):
                raise
        return await attempt()

    async def attempt(
        self, method: str, path: str, body: object = None, timeout: float = _TIMEOUT_SECONDS
    ) -> dict[str, Any]:
        """One request to the current node. Later ones go to the next node if this one may be at fault."""
        if test_servers and not self._has_url:
            return await self._exchange(_server(test_servers[-1]), "", method, path, body, _TIMEOUT_SECONDS)
        token = read_token(self._token, self._token_file)
        current, began = self._current, time.monotonic()
        try:
            return await self._exchange(self._servers[current], token, method, path, body, timeout)
        except BaseException as error:
            if isinstance(error, QueueError) and error.status == 0 and time.monotonic() - began > timeout / 2:
                self._hung_until[current] = time.monotonic() + _TIMEOUT_SECONDS
            # A caller's own time limit arrives as a cancellation, or as an exception from a signal handler.
            if self._current == current and (not isinstance(error, QueueError) or error.transient):
                self._current = self._next_after(current)
            if isinstance(error, QueueError) and error.transient and timeout < _TIMEOUT_SECONDS:
                await self._skip_hung_node(min(timeout / 4, _PROBE_SECONDS_MAX))
            raise

    async def _skip_hung_node(self, timeout: float) -> None:
        """A follower fails while its primary hangs. If that is the next node, a second timeout would end the lease."""
        if len(self._servers) < 3:
            return
        current = self._current
        probe = Request("GET", self._servers[current].geturl() + "/healthz", {}, None, timeout)
        try:
            await self._network.exchange(probe)
        except NoResponse:
            self._hung_until[current] = time.monotonic() + _TIMEOUT_SECONDS
            if self._current == current:
                self._current = self._next_after(current)

    def _next_after(self, current: int) -> int:
        """Passes over the nodes that hang, even if the others fail too, as they do during an election."""
        count, now = len(self._servers), time.monotonic()
        following = [(current + step) % count for step in range(1, count + 1)]
        return next((index for index in following if self._hung_until[index] <= now), following[0])

    async def retry(
        self,
        attempt: Callable[[], Awaitable[dict[str, Any]]],
        may_repeat: Callable[[], Awaitable[bool]] | None = None,
        give_up: Callable[[], bool] = lambda: False,
    ) -> dict[str, Any]:
        """`may_repeat` is asked after an unknown outcome. `give_up` ends the retries, but not an attempt."""
        deadline, unconfirmed = time.monotonic() + self._retry_for, None
        while True:
            try:
                return await attempt()
            except QueueError as error:
                failure = error
            if failure.unconfirmed:
                unconfirmed = failure
            if not failure.transient or give_up() or time.monotonic() + failure.retry_after > deadline:
                break
            await self._network.sleep(failure.retry_after)
            if unconfirmed and may_repeat and not await may_repeat():
                break
        # A later rejection says nothing about an earlier attempt.
        raise unconfirmed or failure

    async def _exchange(
        self, server: SplitResult, token: str, method: str, path: str, body: object, timeout: float
    ) -> dict[str, Any]:
        headers = {"Content-Type": "application/json", "Prefer": f"wait={WAIT_SECONDS}"}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        data = None if body is None else json.dumps(body).encode()
        request = Request(method, server.geturl() + self._path + path, headers, data, timeout)
        try:
            response = await self._network.exchange(request)
        except NoResponse as error:
            if error.other_protocol:
                self._reject_url(server, "the response is not HTTP; use an https:// URL or another port")
            code = "operation_unconfirmed" if error.sent else "tls" if error.tls else "unreachable"
            why = explain_tls(str(error)) if error.tls else str(error) + ADVICE.get(code, "")
            raise QueueError(code, f"{server.geturl()}: {why}", unconfirmed=error.sent) from None
        if response.status in (200, 501) and response.body.lstrip().startswith(b"<"):
            self._reject_url(server, "the response is a web page; check the port and path")
        # Another node may be available at once, but a rate limit holds on all of them.
        must_wait = response.status == 429 or len(self._servers) == 1
        is_queue = self._path.startswith("/v1/queues/")
        value = _decode(response.status, response.body, response.retry_after if must_wait else "", is_queue)
        self._has_succeeded = True
        return value

    def _reject_url(self, server: SplitResult, why: str) -> None:
        """Raises unless the settings have worked before. The error is final once every node has shown it."""
        if not self._has_succeeded:
            self._wrong_servers.add(server)
            code = "url" if self._wrong_servers.issuperset(self._servers) else "unreachable"
            raise QueueError(code, f"{server.geturl()}: {why} in {URL}") from None


def segment(name: str) -> str:
    """Percent-encodes a name. Unencoded, `..` would address the parent resource."""
    return name.replace(".", "%2E") if name in (".", "..") else quote(name, safe="")


def _decode(status: int, data: bytes, retry_after: str, is_queue: bool) -> dict[str, Any]:
    try:
        value = dict(json.loads(data))
    except (ValueError, TypeError):
        value = {}
    if status == 204 or (status < 300 and value):
        return value
    if not is_queue and isinstance(inner := value.get("error"), dict):
        code = "unauthorized" if status == 401 else str(inner.get("code")).lower()
        value = {"code": code, "detail": inner.get("message"), "requestId": ""}
    # A proxy's 408 or 503 does not prove that nothing happened.
    ours = "code" in value and "requestId" in value
    rejected = ours if status in (408, 503, 507) else 300 <= status < 500
    detail = value.get("detail", f"status {status} is not from Highwater's queue API; check the port and path in {URL}")
    code = value["code"] if ours else "unknown"
    error = QueueError(code, str(detail) + ADVICE.get(code, ""), status, not rejected)
    if retry_after.isdecimal():
        error.retry_after = max(error.retry_after, int(retry_after))
    raise with_code(error, error.code) if error.code == "unauthorized" else error


def _distinct(servers: Sequence[SplitResult]) -> list[SplitResult]:
    """Each address once, however it is spelled. The list of nodes usually repeats the first URL."""
    by_address: dict[object, SplitResult] = {}
    for server in servers:
        port = server.port or (443 if server.scheme == "https" else 80)
        by_address.setdefault((server.scheme, server.hostname, port, server.path), server)
    return list(by_address.values())


def _server(url: str) -> SplitResult:
    url = url.strip().rstrip("/")
    server = urlsplit(f"http://127.0.0.1{url}" if url[:1] == ":" and url[1:].isdecimal() else url)
    # `port` raises for one that is out of range or not a number.
    with contextlib.suppress(ValueError):
        if server.scheme in ("http", "https") and server.hostname and server.port != 0:
            return server
    raise ValueError(f"{url!r} is not a server URL such as http://127.0.0.1:4437; check {URL}, and any nodes")
