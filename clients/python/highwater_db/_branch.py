"""Creates branches of replicated databases."""

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from ._extension import call


@dataclass(frozen=True)
class Branch:
    """A new branch. `commit` is the last commit that it shares with its source, made at `time` if that is known."""

    url: str
    commit: int
    time: datetime | None
    expires_at: datetime | None = None


def branch(
    source_url: str,
    new_url: str,
    *,
    at: datetime | None = None,
    commit: int | None = None,
    replace: bool = False,
    expires_seconds: int | None = None,
    token: str | None = None,
    token_file: str | os.PathLike[str] | None = None,
    ca_file: str | os.PathLike[str] | None = None,
    nodes: Sequence[str] | None = None,
) -> Branch:
    """Creates a writable copy of a database on its server, as of its last commit, `commit` or the time `at`.

    `new_url` may be just a stream path. Raises `Error` with the code `exists` if that stream exists, unless it
    is a branch of the same source and `replace` is true. The server deletes the branch after `expires_seconds`.
    """
    if at is not None and (not isinstance(at, datetime) or at.utcoffset() is None):
        raise ValueError("at must be a datetime with a time zone, such as datetime.now(UTC)")
    time_ms = None if at is None else round(at.timestamp() * 1_000_000) // 1000
    options = dict(commit=commit, time_ms=time_ms, token=token, token_file=token_file, ca_file=ca_file, nodes=nodes)
    encoded = json.dumps({**options, "replace": replace, "expires_seconds": expires_seconds}, default=os.fspath)
    created = json.loads(call("SELECT highwater_branch(?, ?, ?)", source_url, new_url, encoded))
    return Branch(created["url"], created["commit"], _time(created["time_ms"]), _time(created["expires_at_ms"]))


def _time(milliseconds: int | None) -> datetime | None:
    return None if milliseconds is None else datetime.fromtimestamp(milliseconds / 1000, UTC)
