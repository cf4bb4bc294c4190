"""Where handlers run: on threads, or as tasks of an event loop. `Worker.finish` then settles their messages."""

import contextlib
import contextvars
import inspect
import queue
import threading
from collections.abc import Callable

from .worker import Job, Worker

# Calls the application's handler, directly or through an inbox.
Process = Callable[[Job], object]


def reject_awaitable(worker: Worker, result: object) -> None:
    """On a thread, the body of an async handler has not run, so an ack would lose the message."""
    if inspect.isawaitable(result):
        worker.abort(TypeError("the handler must not be async; use AsyncQueue"))


def _report(worker: Worker, job: Job, error: BaseException | None) -> None:
    if isinstance(error, KeyboardInterrupt):
        worker.abort(error)
    elif isinstance(error, SystemExit):
        # It counts an attempt, or a message that causes an exit would block the queue forever.
        worker.stop(error)
    worker.finish(job, error)


class ThreadRunner:
    def __init__(self, worker: Worker, process: Process) -> None:
        self._worker = worker
        self._process = process
        self._jobs: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        self._abandoned: set[Job] = set()
        self._context = contextvars.copy_context()
        # With a timeout, the calling thread must stay free to return while a handler hangs.
        self._inline = worker.options.concurrency == 1 and worker.options.timeout_seconds is None

    def run(self) -> None:
        worker = self._worker
        worker.done.add_done_callback(lambda _: self._jobs.put(None))
        worker.start(self)
        try:
            if self._inline:
                self._serve()
            else:
                for _ in range(worker.options.concurrency):
                    self._add_thread()
            worker.done.result()
        except BaseException as interruption:
            worker.abort(interruption)
        if error := worker.done.result():
            raise error

    def _add_thread(self) -> None:
        serve = self._context.copy().run
        threading.Thread(target=serve, args=[self._serve], name="highwater-handler", daemon=True).start()

    def _serve(self) -> None:
        while job := self._jobs.get():
            _report(self._worker, job, None if job.cancellation else self._call(job))
            if job in self._abandoned:
                self._abandoned.remove(job)
                return
        # Ends the next thread too.
        self._jobs.put(None)

    def _call(self, job: Job) -> BaseException | None:
        try:
            result = self._process(job)
        except BaseException as error:
            return error
        reject_awaitable(self._worker, result)
        return None

    def start(self, job: Job) -> None:
        self._jobs.put(job)

    def cancel(self, job: Job) -> None:
        """A thread cannot be interrupted. Its handler watches `message.cancelled`."""

    def abandon(self, job: Job) -> None:
        if not self._inline:
            self._abandoned.add(job)
            self._add_thread()


class TaskRunner:
    def __init__(self, worker: Worker, process: Process) -> None:
        import asyncio

        self._worker = worker
        self._process = process
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        self._tasks: dict[Job, asyncio.Task[BaseException | None]] = {}

    async def run(self) -> None:
        import asyncio

        worker = self._worker
        worker.start(self)
        try:
            await asyncio.wrap_future(worker.done)
        except BaseException as interruption:
            worker.abort(interruption)
            if isinstance(interruption, asyncio.CancelledError):
                await asyncio.wrap_future(worker.done)
            raise
        if error := worker.done.result():
            raise error

    def _spawn(self, job: Job) -> None:
        import asyncio

        def report(task: asyncio.Task[BaseException | None]) -> None:
            del self._tasks[job]
            _report(self._worker, job, asyncio.CancelledError() if task.cancelled() else task.result())

        self._tasks[job] = self._loop.create_task(self._call(job), context=self._context.copy())
        self._tasks[job].add_done_callback(report)

    async def _call(self, job: Job) -> BaseException | None:
        try:
            result = self._process(job)
            if inspect.isawaitable(result):
                await result
        except BaseException as error:
            return error
        return None

    def _cancel_task(self, job: Job) -> None:
        if task := self._tasks.get(job):
            task.cancel(job.cancellation and job.cancellation.reason)

    def start(self, job: Job) -> None:
        try:
            self._loop.call_soon_threadsafe(self._spawn, job)
        except RuntimeError as closed:
            self._worker.abort(closed)

    def cancel(self, job: Job) -> None:
        # The loop may be closed.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._cancel_task, job)

    def abandon(self, job: Job) -> None:
        self.cancel(job)
