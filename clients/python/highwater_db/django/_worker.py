"""Runs the tasks of one queue, with Django's connection as the inbox."""

import contextlib
import logging
import os
import socket
import sqlite3
import threading
import time
import traceback
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

from django.db import close_old_connections, reset_queries, transaction
from django.utils import timezone

from .._queue.client import Client
from .._queue.inbox import Inbox, reject_branch
from .._queue.messages import Message, PermanentFailure, Snooze
from .._queue.network import BlockingNetwork, complete
from .._queue.runners import ThreadRunner
from .._queue.transport import QueueError, Transport
from .._queue.worker import Job, Options, Released, Worker
from ._databases import hold
from .tasks import OutboxBackend, base, signals

_log = logging.getLogger("highwater_db")

_RETRY_SECONDS = 30
# Other writers fail after SQLite's busy timeout, by default five seconds.
_SLOW_TASK_SECONDS = 2


class _DjangoDatabase:
    """Django gives each thread its own connection."""

    def __init__(self, backend: OutboxBackend) -> None:
        self._backend = backend
        self.replicated = hold(backend.connection.settings_dict)
        backend.connection.ensure_connection()
        reject_branch(backend.connection.connection)

    @contextlib.contextmanager
    def connect(self, message: Message) -> Iterator[sqlite3.Connection]:
        connection = self._backend.connection
        connection.ensure_connection()
        try:
            yield connection.connection
        finally:
            # The inbox makes the connection of an abandoned handler read-only.
            if message.cancelled.is_set():
                connection.close()

    @contextlib.contextmanager
    def transaction(self, db: sqlite3.Connection) -> Iterator[None]:
        connection = self._backend.connection
        committed = threading.Event()
        try:
            with transaction.atomic(connection.alias):
                transaction.on_commit(committed.set, connection.alias)
                yield
                # Otherwise the block would roll back silently, and the task would be acked.
                connection.validate_no_broken_transaction()
        except Exception as error:
            if not committed.is_set():
                raise
            # A retry would be acked as a duplicate, and hide the failure.
            raise PermanentFailure(f"the task committed, but an on_commit callback raised {error!r}") from None


class TaskWorker:
    def __init__(self, backend: OutboxBackend, queue: str, options: Options) -> None:
        self._backend = backend
        self._queue = queue
        self._options = options
        self._id = f"{socket.gethostname()}:{os.getpid()}"
        self._transport = _transport(backend.connection.settings_dict["OPTIONS"], queue)
        self._database = _DjangoDatabase(backend)

    def run(self) -> None:
        """Creates the queue if it is missing. The worker finds that out, because it outlasts outages."""
        worker = Worker(self._transport, self._options)
        try:
            self._work(worker)
            return
        except QueueError as error:
            if error.code != "queue_not_found" or worker.found_queue():
                raise
        self._create_queue()
        self._work(Worker(self._transport, self._options))

    def _work(self, worker: Worker) -> None:
        inbox = Inbox(worker, self._database, blocking=True)
        ThreadRunner(worker, lambda job: self._process(inbox, job)).run()

    def _create_queue(self) -> None:
        try:
            complete(Client(self._transport).create())
        except QueueError as error:
            if error.code == "forbidden":
                remedy = f"this key cannot create it; run `highwater queue create {self._queue}` with one that can"
                raise QueueError("queue_not_found", f"the queue {self._queue} is missing, and {remedy}") from error
            if error.code != "queue_exists":
                raise

    def _process(self, inbox: Inbox, job: Job) -> None:
        result = self._backend.decode(self._queue, job.message.body)
        try:
            if getattr(result.task.func, "highwater_non_atomic", False):
                with inbox.stopping_with_database():
                    self._call(job.message, result)
                complete(inbox.synced(job))
            else:
                complete(inbox.apply(job, lambda message, _: self._call_atomic(message, result)))
        except (Released, Snooze):
            raise
        except Exception as error:
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            result.errors.append(base.TaskError(exception_class_path=path, traceback=traceback.format_exc()))
            self._finish(result, base.TaskResultStatus.FAILED)
            raise
        else:
            # A duplicate has not started.
            if result.started_at is not None and job.cancellation is None:
                self._finish(result, base.TaskResultStatus.SUCCESSFUL)
        finally:
            # As at the end of a request.
            reset_queries()
            close_old_connections()

    def _call_atomic(self, message: Message, result: Any) -> None:
        started = time.monotonic()
        self._call(message, result)
        seconds = time.monotonic() - started
        if seconds > _SLOW_TASK_SECONDS:
            path = result.task.module_path
            _log.warning("task %s blocked the database's other writers for %.0f s; consider @non_atomic", path, seconds)

    def _call(self, message: Message, result: Any) -> None:
        now = timezone.now()
        # Django counts attempts by these IDs, and those of earlier workers are not known.
        worker_ids = [""] * (message.attempts - 1) + [self._id]
        _update(result, status=base.TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
        _update(result, worker_ids=worker_ids)
        signals.task_started.send(type(self._backend), task_result=result)
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        returned = result.task.call(*context, *result.args, **result.kwargs)
        _update(result, _return_value=returned)

    def _finish(self, result: Any, status: object) -> None:
        _update(result, status=status, finished_at=timezone.now())
        signals.task_finished.send_robust(type(self._backend), task_result=result)


def _update(result: Any, **fields: object) -> None:
    """A `TaskResult` is frozen to all but its backend."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def _transport(options: dict[str, Any], queue: str) -> Transport:
    """The relay sends to the database's server with the database's key, so the worker uses the same."""
    url = urlsplit(options["url"])
    server = f"{url.scheme}://{url.netloc}{url.path.partition('/v1/stream/')[0]}"
    network = BlockingNetwork(options.get("ca_file"))
    token, token_file = options.get("token"), options.get("token_file")
    return Transport(network, queue, server, token, options.get("nodes"), _RETRY_SECONDS, token_file)
