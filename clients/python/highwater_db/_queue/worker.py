"""Receives messages for free handlers, keeps their leases, and settles them in batches.

A worker runs on its own threads, so that a busy handler or event loop does not delay a lease. It does not call
handlers: `start` passes each job to a runner, which reports back through `finish`.
"""

import logging
import math
import random
import threading
import time
import uuid
from collections.abc import Callable, Container, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace
from typing import Protocol

from .batches import BATCH_MAX
from .client import receive_request
from .messages import Json, Message, PermanentFailure, RetryAfter, Settlement, Snooze, decode_message, encode_settlement
from .network import complete
from .transport import QueueError, Transport
from .turns import turns

_log = logging.getLogger("highwater_db")

# Bounds how long an idle worker takes to stop.
_POLL_SECONDS = 2
_OUTBOX_WAIT_SECONDS = 30
_STANDBY_POLL_SECONDS = 0.25
_OUTBOX_POLL_SECONDS = 0.05
# How long a cancelled handler has to end before its message is settled without it.
_GRACE_SECONDS = 2
# How long a stopping worker waits for the server after its last handler has ended.
_STOP_SECONDS = 5
# Longer than a poll, and short enough for a stopping worker to release a hung receive's jobs through another node.
_RECEIVE_FAILOVER_SECONDS_MAX = 3
_TICK_SECONDS = 0.1
# After the process has stalled this long, an extension gets as long before its lease counts as lost.
_STALL_SECONDS = 0.5
_SETTINGS_AGE_SECONDS_MAX = 10
# If the server does not say for how long a job runs alone, it does so for one lease, within these bounds.
_ALONE_SECONDS_MIN = 5
_ALONE_SECONDS_MAX = 60
_BACKOFF_SECONDS_MAX = 600


class Flag(Protocol):
    def is_set(self) -> bool: ...


@dataclass(frozen=True)
class Options:
    concurrency: int
    timeout_seconds: float | None
    lease_seconds: int | None
    groups: Sequence[str]
    until_empty: bool
    stop: Flag | None

    def __post_init__(self) -> None:
        if not isinstance(self.concurrency, int) or self.concurrency < 1:
            raise ValueError("concurrency must be a whole number of at least 1")
        if self.timeout_seconds is not None and not self.timeout_seconds > 0:
            raise ValueError("timeout_seconds must be above 0, or None for no timeout")


@dataclass(eq=False)
class Job:
    """A message whose handler runs. Times are those of `time.monotonic`."""

    message: Message
    lease_seconds: int
    renewed_at: float
    leased_until: float
    extend_at: float
    timeout_at: float
    abandon_at: float
    # Once a job is cancelled, this is its outcome: the handler may return without having done the work.
    cancellation: Settlement | None = None
    # It waits for its inbox's write lock, for replication or to run alone, not for its handler.
    waiting: bool = False
    on_abandon: Callable[[], None] | None = None
    # The token that replaces the message's after a change of primary.
    retaken_lease: str | None = None
    # It may have crashed a worker, and the other workers of this process are not paused for it.
    may_share: bool = False
    # Whether the server has its lease marked as shared, so that a crash costs it no attempt. None if that is unknown.
    marked_shared: bool | None = False


class Released(Exception):
    """Returns a job's message without counting an attempt."""


class Runner(Protocol):
    """Runs handlers. Its methods are called on the worker's threads and must not block."""

    def start(self, job: Job) -> None: ...

    def cancel(self, job: Job) -> None: ...

    def abandon(self, job: Job) -> None: ...


def backoff_seconds(attempts: int) -> int:
    """Between half and all of a limit that doubles with each attempt."""
    limit = min(1 << min(attempts, 32), _BACKOFF_SECONDS_MAX)
    return random.SystemRandom().randint(limit // 2, limit)


class Worker:
    def __init__(self, transport: Transport, options: Options) -> None:
        self.options = options
        self.queue = transport.name
        # Resolves when every job is settled, with the error that `work` must raise, if any.
        self.done: Future[BaseException | None] = Future()
        self.done.set_running_or_notify_cancel()
        # Set by an inbox: whether its database has committed messages that the queue does not have yet.
        self.has_unsent: Callable[[], bool] | None = None
        # Set by an inbox: whether a handler's write would take the database from the machine that serves requests.
        self.is_standby: Callable[[], bool] = lambda: False
        self._transport = transport
        # Tells the server which leases would end in the same crash.
        self._receive_id_prefix = f"highwater-worker/{uuid.uuid4().hex}/"
        self._settings: Json = {}
        self._settings_read_at = -math.inf
        self._stopped = False
        self._aborted = False
        self._error: BaseException | None = None
        self._closed = threading.Event()
        self._lock = threading.RLock()
        self._slot_freed = threading.Condition(self._lock)
        self._job_finished = threading.Condition(self._lock)
        self._running: set[Job] = set()
        self._unsettled: list[tuple[Job, Settlement]] = []
        # A job keeps its slot until it is settled, so that a crash of the next one cannot repeat it.
        self._slots_used = 0
        # After a job that ran alone, the other jobs of the same crash probably come next.
        self._ran_alone = False
        self._receiving = False

    def start(self, runner: Runner) -> None:
        self._runner = runner
        turns.join(self)
        for loop in (self._settle_loop, self._extend_loop, self._deadline_loop, self._run):
            threading.Thread(target=loop, name="highwater-worker", daemon=True).start()

    def stop(self, error: BaseException | None = None) -> None:
        """Takes no further message. Safe in a signal handler."""
        self._error = self._error or error
        self._stopped = True

    def abort(self, error: BaseException) -> None:
        """Also cancels the running handlers and releases their messages."""
        with self._lock:
            self.stop(error)
            self._aborted = True
            for job in self._running:
                job.abandon_at = min(job.abandon_at, time.monotonic() + _GRACE_SECONDS)
                self._cancel(job, Settlement(job.message, "release"))

    def mark_waiting(self, job: Job) -> None:
        """Suspends the job's timeout."""
        with self._lock:
            job.waiting = True
            if job.cancellation is None:
                job.timeout_at = job.abandon_at = math.inf

    def mark_running(self, job: Job) -> None:
        """Starts the job's timeout again."""
        with self._lock:
            job.waiting = False
            if job.cancellation is None:
                job.timeout_at = time.monotonic() + (self.options.timeout_seconds or math.inf)
                job.abandon_at = job.timeout_at + _GRACE_SECONDS

    def finish(self, job: Job, error: BaseException | None) -> None:
        """Settles a job whose handler returned, or raised `error`. Only the first call counts."""
        with self._lock:
            if job not in self._running:
                return
            self._running.remove(job)
            self._unsettled.append((job, job.cancellation or self._outcome(job.message, error)))
            self._job_finished.notify()

    def _outcome(self, message: Message, error: BaseException | None) -> Settlement:
        if error is None:
            return Settlement(message)
        if isinstance(error, Released):
            return Settlement(message, "release")
        if isinstance(error, Snooze):
            return Settlement(message, "snooze", delay_seconds=error.seconds)
        if isinstance(error, RetryAfter):
            return Settlement(message, "nack", delay_seconds=error.seconds, reason=error.reason)
        _log.error("message %s failed on attempt %s", message.id, message.attempts, exc_info=error)
        if isinstance(error, PermanentFailure):
            return Settlement(message, "dead-letter", reason=_text(str, error) or "failed permanently")
        return self._failure(message, _text(repr, error))

    def _failure(self, message: Message, reason: str) -> Settlement:
        delay = backoff_seconds(message.attempts) if self._settings.get("retryDelay") is None else None
        return Settlement(message, "nack", delay_seconds=delay, reason=reason)

    def _cancel(self, job: Job, outcome: Settlement) -> None:
        if job.cancellation is not None:
            return
        if outcome.reason:
            _log.warning("cancelling message %s: %s", job.message.id, outcome.reason)
        job.cancellation = outcome
        job.message.cancelled.set()
        self._runner.cancel(job)

    def found_queue(self) -> bool:
        return bool(self._settings)

    def is_idle(self) -> bool:
        """Takes no lock, because another worker calls it under its own. A receive fills its slots before it ends."""
        return not self._receiving and self._slots_used == 0

    def stopping(self) -> bool:
        return self._stopped or (self.options.stop is not None and self.options.stop.is_set())

    def _run(self) -> None:
        try:
            self._receive_loop()
        except Exception as error:
            self.stop(error)
        with self._lock:
            self._slot_freed.wait_for(lambda: self._slots_used == 0)
            turns.leave(self)
            self._closed.set()
            self._job_finished.notify()
            if not self.done.done():
                self.done.set_result(self._error)

    def _receive_loop(self) -> None:
        received_at = time.monotonic()
        outbox_was_empty = False
        while True:
            with self._lock:
                self._slot_freed.wait_for(lambda: self._slots_used < self.options.concurrency)
                used = self._slots_used
            if self.stopping():
                return
            if self.is_standby():
                if self.options.until_empty:
                    raise QueueError("unavailable", "the inbox is a standby; run the worker on the writer")
                time.sleep(_STANDBY_POLL_SECONDS)
                continue
            # Set before the check, so that a worker which takes the turn now waits for this receive.
            self._receiving = True
            if turns.is_taken():
                self._receiving = False
                time.sleep(_TICK_SECONDS)
                received_at = time.monotonic()
                continue
            try:
                count = 1 if self._ran_alone else min(self.options.concurrency - used, BATCH_MAX)
                received, is_withheld = self._receive(count)
                if not received and self.options.until_empty and (is_withheld or self._is_rate_limited()):
                    self._await_slot(used, _TICK_SECONDS)
                    continue
            except QueueError as error:
                if not error.transient:
                    raise
                _log.warning("cannot receive: %s", error)
                time.sleep(min(error.retry_after, _POLL_SECONDS))
                continue
            finally:
                self._receiving = False
                turns.end(self)
            if received or not self.options.until_empty:
                received_at = time.monotonic()
                outbox_was_empty = False
            elif used > 0:
                # Settling a job can make another message ready.
                self._await_slot(used, _POLL_SECONDS)
            elif self.has_unsent is None or outbox_was_empty:
                return
            elif not self.has_unsent():
                # The last row may have arrived since the receive.
                outbox_was_empty = True
            elif time.monotonic() - received_at < _OUTBOX_WAIT_SECONDS:
                time.sleep(_OUTBOX_POLL_SECONDS)
            else:
                raise QueueError("unavailable", f"the outbox holds messages for {self.queue}; see its status")

    def _await_slot(self, used: int, seconds: float) -> None:
        with self._lock:
            if self._slots_used == used:
                self._slot_freed.wait(seconds)

    def _is_rate_limited(self) -> bool:
        """Whether ready messages wait only for the delivery rate, for a server that does not say what it withholds."""
        if self.options.groups or self._settings.get("maxDeliveriesPerSecond") is None:
            return False
        queue = complete(self._transport.request("GET", "", give_up=self.stopping))
        return not queue["paused"] and bool(queue["stats"]["ready"] > queue["stats"]["blocked"])

    def _receive(self, count: int) -> tuple[int, bool]:
        """Returns the number of messages, and whether a limit withholds ready ones."""
        if time.monotonic() - self._settings_read_at > _SETTINGS_AGE_SECONDS_MAX:
            self._settings = complete(self._transport.request("GET", "", give_up=self.stopping))
            self._settings_read_at = time.monotonic()
        lease = self.options.lease_seconds or self._settings["leaseSeconds"]
        wait = 0 if self.options.until_empty else _POLL_SECONDS
        is_shared = bool(turns.others(self))
        id_prefix = self._receive_id_prefix + ("shared/" if is_shared else "")
        body = receive_request(count, wait, lease, self.options.groups, id_prefix)
        # A node may hang after the leases have begun. Another must return them, and extend them, before they end.
        requested_at, timeout = time.monotonic(), min(wait + lease / 3, _RECEIVE_FAILOVER_SECONDS_MAX)
        # A stop must release those too, or they lose an attempt without having run.
        response = complete(
            self._transport.request("POST", "/receive", body, give_up=self.stopping, failover=timeout, recover=True)
        )
        received = response["messages"]
        alone_id = next(iter(response.get("runAlone", [])), None)
        alone = None
        now = time.monotonic()
        extend_at = requested_at + self._extension_interval(lease)
        timeout_at = now + (self.options.timeout_seconds or math.inf)
        with self._lock:
            may_start = not turns.is_taken() if alone_id is None else turns.take(self)
            for got in received:
                message = decode_message(got)
                # Creates the event before two threads can race to do so.
                message.cancelled.clear()
                job = Job(message, lease, now, now + lease, extend_at, timeout_at, timeout_at + _GRACE_SECONDS)
                self._slots_used += 1
                self._running.add(job)
                if may_start and alone_id is None:
                    self._start(job)
                elif may_start and message.id == alone_id:
                    alone = job
                else:
                    # If it waited here, the other job's crash would cost it an attempt.
                    self._release(job)
            self._ran_alone = alone is not None
            if alone is not None:
                # A server that sends no limit may reject a marked token.
                alone.may_share = bool(response.get("aloneSeconds"))
                alone.marked_shared = alone.may_share and is_shared
                default_limit = min(max(lease, _ALONE_SECONDS_MIN), _ALONE_SECONDS_MAX)
                self._run_alone(alone, turns.limit(self, response.get("aloneSeconds") or default_limit))
        return len(received), bool(response.get("withheld"))

    def _start(self, job: Job) -> None:
        if job.cancellation is not None or self.stopping() or self.is_standby():
            self._release(job)
        else:
            self._runner.start(job)

    def _release(self, job: Job) -> None:
        job.cancellation = Settlement(job.message, "release")
        self.finish(job, None)

    def _run_alone(self, job: Job, limit: int) -> None:
        """Starts a job that may crash the process once every other is settled, and returns when it is settled too.

        Each wait ends after `limit` seconds, because jobs may wait for each other.
        """
        _log.warning("message %s may have crashed a worker; pausing receives to run it alone", job.message.id)
        self.mark_waiting(job)
        may_share = job.may_share
        self._await_mark(job)
        if self._await_others(limit):
            job.may_share = False
        elif not self.stopping():
            _log.warning("message %s starts beside jobs that are still running", job.message.id)
        self._await_mark(job)
        self.mark_running(job)
        self._start(job)
        if not self._slot_freed.wait_for(lambda: self._slots_used == 0, limit):
            _log.warning("message %s or an earlier one is still running; resuming receives", job.message.id)
        job.may_share = may_share
        self._await_mark(job)

    def _await_others(self, limit: int) -> bool:
        """Returns whether every other job of the process was settled in time."""
        deadline = time.monotonic() + limit
        while self._slots_used > 1 or not all(other.is_idle() for other in turns.others(self)):
            if self.stopping() or time.monotonic() >= deadline:
                return False
            self._slot_freed.wait(_TICK_SECONDS)
        return True

    def _is_shared(self, job: Job) -> bool:
        return job.may_share and bool(turns.others(self))

    def _await_mark(self, job: Job) -> None:
        """Waits until an extension has told the server whether other workers' jobs may run beside this one."""
        while job in self._running and job.cancellation is None and job.marked_shared != self._is_shared(job):
            if job.extend_at != math.inf:
                job.extend_at = time.monotonic()
            self._slot_freed.wait(_TICK_SECONDS)

    def _extension_interval(self, lease_seconds: int) -> float:
        """Only an extension shows that the primary has changed, so several fit into the period for retakes too."""
        return min(lease_seconds, int(self._settings.get("retakeSeconds") or lease_seconds)) / 3

    def _settle_jobs(
        self, batch: list[tuple[Job, Settlement]], give_up: Callable[[], bool], shared: Container[Job] = ()
    ) -> list[bool]:
        """Returns for each job whether its lease was still valid, or could be retaken."""
        leases = [job.retaken_lease or str(job.message.lease) for job, _ in batch]

        def operation(index: int) -> Settlement:
            job, settlement = batch[index]
            return replace(settlement, message=leases[index] + (".shared" if job in shared else ""))

        # A node that hangs must leave time for another before the lease ends.
        timeout = self._extension_interval(min(job.lease_seconds for job, _ in batch))
        results = self._settle([operation(index) for index in range(len(batch))], give_up, timeout)
        retake_seconds = self._settings.get("retakeSeconds")
        if not retake_seconds:
            return results
        for (job, _), is_valid in zip(batch, results, strict=False):
            if not is_valid and job.extend_at != math.inf:
                # A new primary holds retakes until a hung one is fenced, and delivers nothing for this long.
                job.leased_until = max(job.leased_until, job.renewed_at + retake_seconds)
        for index, (job, _) in enumerate(batch):
            if results[index] or job.cancellation is not None:
                continue
            if lease := self._retake(job, leases[index], give_up, timeout):
                job.retaken_lease = leases[index] = lease
                job.renewed_at = time.monotonic()
                job.leased_until = job.renewed_at + job.lease_seconds
                [results[index]] = self._settle([operation(index)], give_up, timeout)
        return results

    def _retake(self, job: Job, lease: str, give_up: Callable[[], bool], timeout: float) -> str | None:
        body = {"id": job.message.id, "sentAt": job.message.sent_at, "lease": lease, "leaseSeconds": job.lease_seconds}
        try:
            retaken = complete(self._transport.request("POST", "/retake", body, give_up=give_up, failover=timeout))
            return str(retaken["lease"])
        except QueueError as error:
            if error.code != "stale_token":
                raise
            return None

    def _settle(self, settlements: list[Settlement], give_up: Callable[[], bool], timeout: float) -> list[bool]:
        body = {"operations": [encode_settlement(settlement) for settlement in settlements]}
        try:
            settled = complete(self._transport.request("POST", "/settle", body, give_up=give_up, failover=timeout))
        except QueueError as error:
            # An older server rejects the whole batch for one snooze.
            fallback = [replace(one, op="nack") if one.op == "snooze" else one for one in settlements]
            if error.status not in (400, 409) or fallback == settlements:
                raise
            _log.warning("cannot snooze, so the attempt counts: %s", error)
            return self._settle(fallback, give_up, timeout)
        return [result["status"] == 204 for result in settled["results"]]

    def _settle_loop(self) -> None:
        while True:
            with self._lock:
                self._job_finished.wait_for(lambda: self._unsettled or self._closed.is_set())
                batch = self._unsettled[:BATCH_MAX]
                del self._unsettled[:BATCH_MAX]
            if not batch:
                return
            why: object = "its lease has ended"
            try:
                results = self._settle_within_leases(batch)
            except Exception as error:
                results, why = [False] * len(batch), error
            for (job, settlement), settled in zip(batch, results, strict=False):
                if not settled:
                    _log.warning("message %s may be delivered again: cannot %s: %s", job.message.id, settlement.op, why)
            with self._lock:
                self._slots_used -= len(batch)
                self._slot_freed.notify()

    def _settle_within_leases(self, batch: list[tuple[Job, Settlement]]) -> list[bool]:
        """A finished job outlasts an outage for as long as a running one does, unless the worker is stopping."""
        while True:
            try:
                return self._settle_jobs(batch, lambda: self._aborted)
            except QueueError as error:
                is_leased = any(job.leased_until > time.monotonic() for job, _ in batch)
                if not error.transient or not is_leased or self.stopping():
                    raise
                _log.warning("cannot settle, retrying: %s", error)
                time.sleep(min(error.retry_after, _POLL_SECONDS))

    def _extend_loop(self) -> None:
        while not self._closed.wait(_TICK_SECONDS):
            now = time.monotonic()
            with self._lock:
                due = [job for job in self._running if job.extend_at <= now]
            for start in range(0, len(due), BATCH_MAX):
                self._extend(due[start : start + BATCH_MAX])

    def _extend(self, jobs: list[Job]) -> None:
        requested_at = time.monotonic()
        extensions = [(job, Settlement(job.message, "extend", lease_seconds=job.lease_seconds)) for job in jobs]
        with self._lock:
            shared = {job for job in jobs if self._is_shared(job)}
            for job in jobs:
                if job.marked_shared != (job in shared):
                    job.marked_shared = None
        try:
            results = self._settle_jobs(extensions, lambda: self._running.isdisjoint(jobs), shared)
        except Exception as error:
            if not self._running.isdisjoint(jobs):
                _log.warning("cannot extend leases: %s", error)
            for job in jobs:
                job.extend_at = time.monotonic() + min(job.lease_seconds / 3, 1)
            return
        for job, extended in zip(jobs, results, strict=False):
            job.renewed_at = max(job.renewed_at, requested_at)
            job.leased_until = job.renewed_at + job.lease_seconds if extended else -math.inf
            job.extend_at = requested_at + self._extension_interval(job.lease_seconds) if extended else math.inf
            if extended:
                job.marked_shared = job in shared

    def _deadline_loop(self) -> None:
        """Makes no request, so that it notices a lease's end while the server does not respond."""
        now = time.monotonic()
        give_up_at = now + _STOP_SECONDS
        while not self._closed.wait(_TICK_SECONDS):
            previous, now = now, time.monotonic()
            with self._lock:
                if not self.stopping() or not all(job.waiting for job in self._running):
                    give_up_at = now + _STOP_SECONDS
                elif now >= give_up_at and not self.done.done():
                    self._give_up()
                for job in list(self._running):
                    if now - previous > _STALL_SECONDS and job.extend_at != math.inf:
                        # The server extends an expired lease unless the message was delivered again.
                        job.leased_until = max(job.leased_until, now + _STALL_SECONDS)
                    self._check_deadlines(job, now)

    def _give_up(self) -> None:
        """Lets `work` return. The worker's threads end with their current requests."""
        self._aborted = True
        turns.leave(self)
        for job in self._running:
            self._cancel(job, Settlement(job.message, "release"))
        if self._slots_used:
            _log.warning("stopping without the server: %s messages may be delivered again", self._slots_used)
        self.done.set_result(self._error)

    def _check_deadlines(self, job: Job, now: float) -> None:
        if now >= job.timeout_at:
            self._cancel(job, self._failure(job.message, f"timed out after {self.options.timeout_seconds:g} s"))
        elif now >= job.leased_until:
            self._cancel(job, self._failure(job.message, "the lease was lost"))
        if now >= job.abandon_at:
            _log.warning("the handler of message %s ignores its cancellation and is left running", job.message.id)
            if job.on_abandon is not None:
                job.on_abandon()
            self._runner.abandon(job)
            self.finish(job, None)


def _text(convert: Callable[[object], str], error: BaseException) -> str:
    """A broken `__str__` or `__repr__` must not keep a message from being settled."""
    try:
        return convert(error)
    except Exception:
        return type(error).__name__
