"""The values that a queue client takes and returns."""

import base64
import functools
import math
import threading
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal, TypedDict

Json = dict[str, Any]

DELAY_SECONDS_MAX = 1_209_600
_REASON_CHARS_MAX = 256


class RetryAfter(Exception):
    """Raise it in a handler to get the message again after `seconds`. It counts an attempt."""

    def __init__(self, seconds: float, reason: str = "") -> None:
        if math.isnan(seconds):
            raise ValueError("seconds must be a number")
        super().__init__(seconds, reason)
        self.seconds = math.ceil(min(max(seconds, 0), DELAY_SECONDS_MAX))
        self.reason = reason or f"retry after {self.seconds} s"


class Snooze(Exception):
    """Raise it in a handler to get the message again after `seconds`, without counting an attempt."""

    def __init__(self, seconds: float) -> None:
        if math.isnan(seconds):
            raise ValueError("seconds must be a number")
        super().__init__(seconds)
        self.seconds = math.ceil(min(max(seconds, 1), DELAY_SECONDS_MAX))


class PermanentFailure(Exception):
    """Raise it in a handler to make the message dead at once."""


@dataclass(frozen=True)
class Origin:
    """Identifies a message from an outbox. `sequence` is its commit and row."""

    source: str
    sequence: tuple[int, int]


@dataclass(frozen=True)
class Message:
    id: str
    body: str | bytes
    attempts: int
    attributes: Mapping[str, str]
    key: str | None
    group: str | None
    lease: str | None = None
    reason: str | None = None
    source_queue: str | None = None
    sent_at: str | None = None
    origin: Origin | None = None
    unique_key: str | None = None

    @functools.cached_property
    def cancelled(self) -> threading.Event:
        """Set when a worker's handler should give up: after a timeout, a lost lease or Ctrl-C."""
        return threading.Event()

    def __getstate__(self) -> Json:
        # An event cannot be pickled or copied.
        return {name: value for name, value in vars(self).items() if name != "cancelled"}


@dataclass(frozen=True)
class NewMessage:
    """A message of a batch, with the options of `send`."""

    body: str | bytes
    _: KW_ONLY
    key: str | None = None
    unique_key: str | None = None
    follow_up: bool = False
    group: str | None = None
    priority: int | None = None
    delay_seconds: float | None = None
    ttl_seconds: int | None = None
    attributes: Mapping[str, str] | None = None


@dataclass(frozen=True)
class Settlement:
    """One operation of `settle`, on a received message or its lease token."""

    message: Message | str
    op: Literal["ack", "nack", "snooze", "release", "extend", "dead-letter"] = "ack"
    _: KW_ONLY
    delay_seconds: float | None = None
    lease_seconds: int | None = None
    reason: str | None = None


class Settings(TypedDict, total=False):
    """A queue's settings. `retry_delay` is the minimum and the maximum in seconds."""

    spool: str
    ordered: bool
    lease_seconds: int
    retention_seconds: int
    delay_seconds: int
    max_attempts: int
    dedup_window_seconds: int
    dead_letter: str | None
    retry_delay: tuple[int, int] | Mapping[str, int] | None
    max_messages: int | None
    max_bytes: int | None
    max_in_flight: int | None
    max_in_flight_per_group: int | None
    max_deliveries_per_second: float | None
    dead_letter_expired: bool
    receive_without_majority: bool
    retake_seconds: int


def _camel_case(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(word.title() for word in others)


def json_fields(**values: object) -> Json:
    """The values other than None, under their names in the HTTP API."""
    return {_camel_case(name): value for name, value in values.items() if value is not None}


def encode_settings(settings: Settings) -> Json:
    encoded = {_camel_case(name): value for name, value in settings.items()}
    if isinstance(delay := encoded.get("retryDelay"), tuple | list):
        encoded["retryDelay"] = dict(zip(("min", "max"), delay, strict=True))
    return encoded


def _whole_seconds(seconds: float | None) -> int | None:
    """Rounds up, so that a message is never early. Other types are left for the server to reject."""
    return math.ceil(seconds) if isinstance(seconds, float) else seconds


def encode_message(message: NewMessage) -> Json:
    body = message.body
    if not isinstance(body, str | bytes | bytearray | memoryview):
        raise TypeError("the body must be a string or bytes; use json.dumps for other values")
    return json_fields(
        body=body if isinstance(body, str) else base64.b64encode(body).decode(),
        encoding="text" if isinstance(body, str) else "base64",
        key=message.key,
        unique_key=message.unique_key,
        follow_up=message.follow_up or None,
        group=message.group,
        priority=message.priority,
        delay_seconds=_whole_seconds(message.delay_seconds),
        ttl_seconds=message.ttl_seconds,
        attributes=dict(message.attributes or {}),
    )


def decode_message(got: Json) -> Message:
    origin = got.get("origin")
    return Message(
        id=got["id"],
        body=base64.b64decode(got["body"]) if got["encoding"] == "base64" else got["body"],
        attempts=got["attempts"],
        attributes=got["attributes"],
        key=got.get("key"),
        unique_key=got.get("uniqueKey"),
        group=got.get("group"),
        lease=got.get("lease"),
        reason=got.get("reason"),
        source_queue=got.get("sourceQueue"),
        sent_at=got.get("sentAt"),
        origin=Origin(origin["source"], tuple(origin["sequence"])) if origin else None,
    )


def encode_settlement(settlement: Settlement) -> Json:
    message, reason = settlement.message, settlement.reason
    lease = message if isinstance(message, str) else message.lease
    if lease is None:
        raise ValueError("only a received message has a lease to settle")
    return json_fields(
        lease=lease,
        op=settlement.op,
        delay_seconds=_whole_seconds(settlement.delay_seconds),
        lease_seconds=settlement.lease_seconds,
        # A long reason or a lone surrogate would make the server reject the whole batch.
        reason=str(reason)[:_REASON_CHARS_MAX].encode(errors="replace").decode() if reason else None,
    )
