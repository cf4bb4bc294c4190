"""Turns waiting calls into shared requests, and gives each call its own outcome."""

import copy
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate, takewhile

from .messages import Json
from .transport import QueueError, Transport

BATCH_MAX = 100
# Below the server's smallest limit on a request, 512 KiB. A larger call goes alone.
_BATCH_BYTES_MAX = 500_000
# Few calls of this size fit into one request, so they do not wait for each other unless their order matters.
_LARGE_BYTES_MIN = 32_000
# Even a call without retries waits behind this many rejections, which find the bad calls of a batch if those are few.
_REJECTIONS_WAITED = 20

Outcome = Json | Exception


@dataclass(frozen=True)
class Endpoint:
    """An endpoint and its batch form, which must have no effect if it is rejected."""

    path: str
    batch_path: str
    join: Callable[[list[Json]], Json]
    split: Callable[[Json], list[Outcome]]


def _join_sends(bodies: list[Json]) -> Json:
    return {"messages": bodies}


def _split_sends(response: Json) -> list[Outcome]:
    return [{"id": message_id} for message_id in response.get("ids", [])]


def _join_acks(bodies: list[Json]) -> Json:
    return {"operations": [body | {"op": "ack"} for body in bodies]}


def _split_acks(response: Json) -> list[Outcome]:
    statuses = [result["status"] for result in response.get("results", [])]
    return [{} if status == 204 else QueueError("stale_token", "the lease has ended", 410) for status in statuses]


SEND = Endpoint("/messages", "/messages/batch", _join_sends, _split_sends)
ACK = Endpoint("/ack", "/settle", _join_acks, _split_acks)


@dataclass(eq=False)
class Call:
    """One attempt of a send or an ack."""

    body: Json
    encoded_bytes: int
    # After this time of `time.monotonic`, it does not wait long behind rejected requests.
    deadline: float
    rejections_waited: int = 0
    outcome: Outcome | None = None
    # Its caller has left, so it must not be sent any more.
    abandoned: bool = False
    wake: Callable[[], object] | None = None

    @property
    def is_large(self) -> bool:
        return self.encoded_bytes >= _LARGE_BYTES_MIN

    def finish(self, outcome: Outcome) -> None:
        self.outcome = outcome
        if self.wake:
            self.wake()


class Batches:
    """Any thread may append to `waiting`. Sending one batch at a time keeps the calls in order."""

    def __init__(self, transport: Transport, endpoint: Endpoint, shared_errors: tuple[type[Exception], ...]) -> None:
        """Every call of a batch gets the `shared_errors`. Any other exception is the sender's alone."""
        self._shared_errors = shared_errors
        self._transport = transport
        self._endpoint = endpoint
        self.waiting: deque[Call] = deque()
        # Halves with each rejected batch, until the call that caused it is alone.
        self._calls_max = BATCH_MAX

    def large_calls_overflow(self) -> bool:
        """Whether the next calls are large, and need more than one request."""
        sizes = (call.encoded_bytes for call in takewhile(lambda call: call.is_large, self.waiting))
        return len(self.waiting) > 1 and any(total > _BATCH_BYTES_MAX for total in accumulate(sizes))

    async def send_next(self, batch: list[Call]) -> None:
        """Sends `batch`, which it first fills if it is empty."""
        try:
            if not batch:
                self.fill(batch)
            if batch:
                await self._send(batch)
        except BaseException:
            # Such as Ctrl-C, which is meant for the sending thread alone.
            for call in batch:
                if call.outcome is None:
                    call.finish(QueueError("operation_unconfirmed", "the request was interrupted", unconfirmed=True))
            raise

    def fail_unsent(self, error: QueueError | None = None) -> None:
        """Returns the waiting calls to their callers, which can safely retry."""
        for _ in range(len(self.waiting)):
            call = self.waiting.popleft()
            if call.outcome is not None:
                continue
            detail = "not sent, because the request before it failed"
            call.finish(copy.copy(error) if error and not error.unconfirmed else QueueError("unreachable", detail))

    def fill(self, batch: list[Call]) -> None:
        size = 0
        while self.waiting and len(batch) < self._calls_max:
            call = self.waiting[0]
            if not call.abandoned and call.outcome is None:
                size += call.encoded_bytes
                if batch and size > _BATCH_BYTES_MAX:
                    return
                batch.append(call)
            self.waiting.popleft()

    async def _send(self, batch: list[Call]) -> None:
        try:
            outcomes = await self._exchange(batch)
        except self._shared_errors as error:
            self._fail(batch, error)
            return
        self._calls_max = min(2 * self._calls_max, BATCH_MAX)
        for call, outcome in zip(batch, outcomes, strict=True):
            call.finish(outcome)

    async def _exchange(self, batch: list[Call]) -> list[Outcome]:
        if len(batch) == 1:
            return [await self._transport.attempt("POST", self._endpoint.path, batch[0].body)]
        body = self._endpoint.join([call.body for call in batch])
        outcomes = self._endpoint.split(await self._transport.attempt("POST", self._endpoint.batch_path, body))
        if len(outcomes) != len(batch):
            raise QueueError("unknown", "the response is not from Highwater's queue API; check the URL", 200, True)
        return outcomes

    def _fail(self, batch: list[Call], error: Exception) -> None:
        if isinstance(error, QueueError) and len(batch) > 1 and _one_call_may_cause(error):
            self._calls_max = len(batch) // 2
            self.waiting.extendleft(reversed(batch))
            self._fail_late(error)
            return
        # Each caller adds its own traceback.
        for call in batch:
            call.finish(error if len(batch) == 1 else copy.copy(error))
        if isinstance(error, QueueError) and error.transient and not _one_call_may_cause(error):
            # The others would wait for this server in turn, beyond their deadlines.
            self.fail_unsent(error)
        elif isinstance(error, QueueError):
            self._fail_late(error)

    def _fail_late(self, error: QueueError) -> None:
        """Rejected calls are sent one at a time, which would keep the later ones far beyond their deadlines."""
        now = time.monotonic()
        detail = "not sent in time, because the requests before it were rejected"
        for call in self.waiting.copy():
            call.rejections_waited += 1
            if call.outcome is None and now > call.deadline and call.rejections_waited > _REJECTIONS_WAITED:
                call.finish(copy.copy(error) if error.transient else QueueError("unreachable", detail))


def _one_call_may_cause(error: QueueError) -> bool:
    codes = ("plan_limit", "queue_full", "conflict")
    return not error.unconfirmed and (error.status in (400, 413, 422) or error.code in codes)
