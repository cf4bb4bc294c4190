"""What the scenes of the short demo share. The Python client needs httpx, so they use plain HTTP."""

import json
import sys
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit


class StatusError(RuntimeError):
    def __init__(self, url: str, status: int, body: str) -> None:
        super().__init__(f"{url} returned {status}: {body}")
        self.status = status
        self.body = body


def say(text: str) -> None:
    print(f"demo: {text}", flush=True)


def report(*rows: tuple[str, int, str]) -> None:
    print()
    for label, number, remark in rows:
        print(f"  {label:12} {number:5}  {remark}".rstrip())
    print(flush=True)


def require(holds: object, failure: str) -> None:
    if not holds:
        sys.exit(failure)


def request(method: str, server: str, path: str, body: object = None, token: str | None = None) -> Any:
    """Returns the JSON of a successful response. Unlike urllib, this ignores the user's proxy settings."""
    headers = {"Content-Type": "application/json"}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    with closing(HTTPConnection(urlsplit(server).netloc, timeout=60)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read().decode()
    if response.status >= 300:
        raise StatusError(server + path, response.status, text)
    return json.loads(text or "null")
