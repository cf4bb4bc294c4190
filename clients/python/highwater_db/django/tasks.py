"""A `django.tasks` backend on the outbox: a task is enqueued if and only if its transaction reaches the server."""

import bisect
import json
import math
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, TypeVar

import django
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone
from django.utils.module_loading import import_string

from .._queue.messages import DELAY_SECONDS_MAX, PermanentFailure
from .base import DatabaseWrapper

if django.VERSION >= (6, 0):
    from django import tasks as framework
    from django.tasks import base, signals
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.exceptions import InvalidTask
else:
    import django_tasks as framework
    from django_tasks import base, signals
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.exceptions import InvalidTaskError as InvalidTask

__all__ = ["OutboxBackend", "base", "framework", "non_atomic", "signals"]

F = TypeVar("F", bound=Callable[..., Any])

# The lowest Django priority of each queue priority from 1 to 9. Steps are small near 0, where most values are.
_PRIORITY_STEPS = (-50, -10, -2, 0, 1, 2, 5, 10, 50)


def non_atomic(function: F) -> F:
    """Runs a task outside the inbox's transaction: it does not block other writers, and runs at least once."""
    if isinstance(function, base.Task):
        raise TypeError("@non_atomic must be below @task")
    vars(function)["highwater_non_atomic"] = True
    return function


def _not_before(run_after: datetime | None, now: datetime) -> int | None:
    """In Unix seconds, rounded up, so that a task is never early."""
    if run_after is None or run_after.timestamp() <= now.timestamp():
        return None
    if run_after.timestamp() - now.timestamp() > DELAY_SECONDS_MAX:
        raise InvalidTask("run_after must be at most 14 days ahead.")
    return min(math.ceil(run_after.timestamp()), int(now.timestamp()) + DELAY_SECONDS_MAX)


class OutboxBackend(BaseTaskBackend):
    """`OPTIONS["database"]` is the alias of the replicated database, by default `default`."""

    supports_async_task = True
    supports_defer = True
    supports_priority = True

    @property
    def connection(self) -> DatabaseWrapper:
        alias = self.options.get("database", DEFAULT_DB_ALIAS)
        if alias not in connections or not isinstance(connections[alias], DatabaseWrapper):
            raise ImproperlyConfigured(
                f"The task backend {self.alias!r} needs the engine highwater_db.django in DATABASES[{alias!r}]."
            )
        connection: DatabaseWrapper = connections[alias]
        return connection

    def check(self, **options: object) -> Iterator[checks.CheckMessage]:
        try:
            _ = self.connection
        except ImproperlyConfigured as error:
            yield checks.Error(str(error), id="highwater.E001")

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        now = timezone.now()
        not_before = _not_before(task.run_after, now)
        result = self._result(task, uuid.uuid4().hex, now, args, kwargs)
        call = {
            "task": task.module_path,
            "id": result.id,
            "args": result.args,
            "kwargs": result.kwargs,
            "priority": task.priority,
            "enqueued_at": now.isoformat(),
            "run_after": task.run_after and task.run_after.isoformat(),
        }
        priority = bisect.bisect_right(_PRIORITY_STEPS, task.priority)
        self.connection.enqueue(task.queue_name, json.dumps(call), priority=priority, not_before=not_before)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    @property
    def results(self) -> list[Any]:
        """The tasks that were enqueued on a test database, where nothing is sent."""
        return [self.decode(queue, body) for queue, body in self.connection.test_messages()]

    def decode(self, queue: str, body: str | bytes) -> Any:
        """The `TaskResult` of a message. An import error is not permanent: a newer worker may have the task."""
        try:
            call = json.loads(body)
            path, result_id, args, kwargs = call["task"], call["id"], list(call["args"]), dict(call["kwargs"])
            priority = call["priority"]
            enqueued_at = datetime.fromisoformat(call["enqueued_at"])
            run_after = call["run_after"] and datetime.fromisoformat(call["run_after"])
        except (ValueError, TypeError, KeyError) as error:
            raise PermanentFailure(f"the message is not a Django task: {error!r}") from None
        task = import_string(path)
        if not isinstance(task, base.Task):
            raise PermanentFailure(f"{path} is not a task")
        task = task.using(priority=priority, queue_name=queue, run_after=run_after, backend=self.alias)
        return self._result(task, result_id, enqueued_at, args, kwargs)

    def _result(
        self, task: Any, result_id: str, enqueued_at: datetime, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        return base.TaskResult(
            task=task,
            id=result_id,
            status=base.TaskResultStatus.READY,
            enqueued_at=enqueued_at,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
