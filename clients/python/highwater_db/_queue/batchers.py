"""Lets threads or tasks share requests. Only an attempt is shared: each call keeps its own deadline and retries."""

import contextlib
import json
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .batches import Batches, Call, Endpoint
from .messages import Json
from .transport import QueueError, Transport

if TYPE_CHECKING:
    import asyncio

_REQUESTS_MAX = 8


class Batcher(ABC):
    def __init__(self, transport: Transport, endpoint: Endpoint) -> None:
        self._transport = transport
        self._endpoint = endpoint

    async def request(self, body: Json, may_repeat: Callable[[], Awaitable[bool]] | None = None) -> Json:
        # A value that cannot be encoded fails here, and not in a batch.
        encoded_bytes = len(json.dumps(body))
        deadline = time.monotonic() + self._transport.retry_for

        async def attempt() -> Json:
            call = Call(body, encoded_bytes, deadline)
            await self._run(call)
            if isinstance(call.outcome, Exception):
                raise call.outcome
            assert call.outcome is not None
            return call.outcome

        return await self._transport.retry(attempt, may_repeat=may_repeat)

    @abstractmethod
    async def _run(self, call: Call) -> None:
        """Returns once the call has its outcome."""


@dataclass
class _Threads:
    batches: Batches
    changed: threading.Condition = field(default_factory=threading.Condition)
    callers: set[int] = field(default_factory=set)
    sender: int | None = None


class ThreadBatcher(Batcher):
    """The callers take turns to send, so there is no thread to start or stop."""

    def __init__(self, transport: Transport, endpoint: Endpoint) -> None:
        super().__init__(transport, endpoint)
        # A forked child must neither send its parent's calls nor wait for its parent's threads.
        self._by_process: dict[int, _Threads] = {}

    async def _run(self, call: Call) -> None:
        thread = threading.get_ident()
        shared = self._by_process.get(os.getpid()) or self._by_process.setdefault(os.getpid(), self._new_state())
        if thread in shared.callers or call.is_large:
            # A signal handler cannot wait for the call that it interrupted. Threads have no order to keep.
            shared = self._new_state()
        try:
            shared.callers.add(thread)
            shared.batches.waiting.append(call)
            with shared.changed:
                shared.changed.wait_for(lambda: shared.sender is None or call.outcome is not None)
                if call.outcome is None:
                    shared.sender = thread
            while call.outcome is None:
                await shared.batches.send_next([])
                if call.outcome is None:
                    # That batch held earlier calls.
                    with shared.changed:
                        shared.changed.notify_all()
        finally:
            call.abandoned = True
            with shared.changed:
                if shared.sender == thread:
                    shared.sender = None
                    shared.changed.notify_all()
            shared.callers.discard(thread)

    def _new_state(self) -> _Threads:
        # Other exceptions may come from a signal handler, such as that of a time limit.
        return _Threads(Batches(self._transport, self._endpoint, (QueueError, OSError, ValueError)))


@dataclass
class _Tasks:
    batches: Batches
    callers: int = 0
    sender: "asyncio.Task[None] | None" = None
    in_flight: "dict[asyncio.Task[None], list[Call]]" = field(default_factory=dict)
    is_ordered: bool | None = None


class TaskBatcher(Batcher):
    """A task of its own sends, so that cancelling a caller leaves the others' request alone."""

    def __init__(self, transport: Transport, endpoint: Endpoint) -> None:
        super().__init__(transport, endpoint)
        self._by_loop: dict[asyncio.AbstractEventLoop, _Tasks] = {}

    async def _run(self, call: Call) -> None:
        import asyncio

        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            self._by_loop[loop] = _Tasks(Batches(self._transport, self._endpoint, (Exception,)))
        shared = self._by_loop[loop]
        finished = asyncio.Event()
        call.wake = finished.set
        shared.batches.waiting.append(call)
        if shared.sender is None or shared.sender.done():
            shared.sender = loop.create_task(self._drain(shared))
        shared.callers += 1
        try:
            await finished.wait()
        finally:
            call.abandoned = True
            shared.callers -= 1
            if shared.callers == 0:
                shared.sender.cancel()
                del self._by_loop[loop]
            elif call.outcome is None:
                # A request that no caller waits for must not keep later calls on a node that hangs.
                for request, batch in shared.in_flight.items():
                    if all(other.abandoned for other in batch):
                        request.cancel()

    async def _drain(self, shared: _Tasks) -> None:
        import asyncio

        batches = shared.batches
        try:
            while batches.waiting:
                # Tasks that are ready to run can add their calls, or withdraw them.
                await asyncio.sleep(0)
                may_overlap = batches.large_calls_overflow() and not await self._is_ordered(shared)
                for _ in range(_REQUESTS_MAX if may_overlap else 1):
                    batch: list[Call] = []
                    batches.fill(batch)
                    if batch:
                        shared.in_flight[asyncio.create_task(batches.send_next(batch))] = batch
                    if not (batches.waiting and batches.waiting[0].is_large):
                        break
                await asyncio.gather(*shared.in_flight, return_exceptions=True)
                shared.in_flight.clear()
        finally:
            # A task that is cancelled before it starts has finished none of its calls.
            for batch in shared.in_flight.values():
                batches.waiting.extend(call for call in batch if call.outcome is None)
            shared.in_flight.clear()
            batches.fail_unsent()

    async def _is_ordered(self, shared: _Tasks) -> bool:
        """A queue whose settings cannot be read counts as ordered. The sends then report what is wrong."""
        if shared.is_ordered is None:
            shared.is_ordered = True
            with contextlib.suppress(Exception):
                shared.is_ordered = (await self._transport.attempt("GET", ""))["ordered"]
        return bool(shared.is_ordered)
