import contextlib
import threading
from argparse import ArgumentParser
from queue import SimpleQueue
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from ...._errors import Error
from ...._queue import QueueError, sigterm
from ...._queue.worker import Options
from ..._worker import TaskWorker
from ...tasks import OutboxBackend, framework


class Command(BaseCommand):
    help = "Runs the tasks of a Highwater task backend until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", metavar="queue", help="Defaults to the backend's QUEUES.")
        parser.add_argument("--backend", default="default", help="The backend's alias in TASKS.")
        parser.add_argument("--concurrency", type=int, default=1, help="Tasks that each queue holds at once.")
        parser.add_argument("--timeout-seconds", type=float, help="Fail a task that runs longer.")
        parser.add_argument("--until-empty", action="store_true", help="Exit when no task is ready.")

    def handle(self, *_: object, **given: Any) -> None:
        if given["backend"] not in framework.task_backends.settings:
            raise CommandError(f"TASKS has no backend {given['backend']!r}.")
        backend = framework.task_backends[given["backend"]]
        if not isinstance(backend, OutboxBackend):
            raise CommandError(f"TASKS[{given['backend']!r}] does not use highwater_db.django.tasks.OutboxBackend.")
        if backend.connection.is_test_database():
            raise CommandError("A test database must not take tasks from live queues. Use the backend's `results`.")
        queues = sorted(set(given["queues"] or backend.queues))
        if not queues:
            raise CommandError("The backend's QUEUES is empty, so name the queues.")
        if backend.queues and (unknown := set(queues) - backend.queues):
            raise CommandError(f"The backend's QUEUES lacks {', '.join(sorted(unknown))}.")
        stop = threading.Event()
        try:
            options = Options(given["concurrency"], given["timeout_seconds"], None, (), given["until_empty"], stop)
        except ValueError as error:
            raise CommandError(error) from None
        try:
            workers = [TaskWorker(backend, queue, options) for queue in queues]
            if given["verbosity"] > 0:
                # A full log disk must not stop the worker.
                with contextlib.suppress(OSError):
                    self.stderr.write(f"Running tasks from {', '.join(queues)}", style_func=str)
            _run(workers, stop)
        except (Error, QueueError) as error:
            raise CommandError(error) from error


def _run(workers: list[TaskWorker], stop: threading.Event) -> None:
    """Gives each queue a thread. The first error stops them all."""
    outcomes: SimpleQueue[BaseException | None] = SimpleQueue()

    def serve(worker: TaskWorker) -> None:
        try:
            worker.run()
        except BaseException as error:
            stop.set()
            outcomes.put(error)
        else:
            outcomes.put(None)

    ended: list[BaseException | None] = []
    with sigterm.calling(stop.set):
        for worker in workers:
            threading.Thread(target=serve, args=[worker], name="highwater-tasks", daemon=True).start()
        while len(ended) < len(workers):
            try:
                ended.append(outcomes.get())
            except KeyboardInterrupt:
                # The first Ctrl-C lets running tasks finish.
                if stop.is_set():
                    raise
                stop.set()
    for error in ended:
        if error is not None:
            raise error
