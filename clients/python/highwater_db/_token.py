"""Derives short-lived stream tokens from an API key."""

from collections.abc import Sequence
from functools import lru_cache

from ._queue.network import BlockingNetwork, complete
from ._queue.transport import Transport


def stream_token(
    path: str,
    *,
    prefix: bool = False,
    scopes: Sequence[str] = ("read",),
    expires_seconds: int = 900,
    url: str | None = None,
    token: str | None = None,
    nodes: Sequence[str] | None = None,
    retry_for: float = 30,
) -> str:
    """A token that a browser can use on the stream at `path`, or with `prefix` also on those below it.

    `url`, `nodes` and the API key `token` default to the HIGHWATER_ environment variables. Raises `QueueError`.
    """
    names = [scopes] if isinstance(scopes, str) else list(scopes)
    request = {"prefix" if prefix else "stream": path, "scopes": names, "expires_in_s": expires_seconds}
    transport = Transport(_network(), "tokens", url, token, nodes, retry_for, root="/v1/")
    return str(complete(transport.request("POST", "", request))["token"])


@lru_cache(maxsize=1)
def _network() -> BlockingNetwork:
    """Shared, so that calls reuse connections."""
    return BlockingNetwork()
