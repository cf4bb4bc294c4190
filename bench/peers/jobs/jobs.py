"""Usage: jobs.py SYSTEM PORT JOBS. Fills a queue, drains it with empty jobs, and prints jobs per second."""

import asyncio
import multiprocessing
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import rq
from highwater_db import AsyncQueue, Message, Queue
from redis import Redis
from rq.timeouts import TimerDeathPenalty

CONCURRENCY = 16
BATCH = 100
TIMEOUT_SECONDS = 30


def timed(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def highwater(port: int, jobs: int, with_asyncio: bool) -> float:
    async def nothing(_: Message) -> None:
        pass

    url = f"http://127.0.0.1:{port}"
    queue = Queue("bench", url)
    queue.create()
    for sent in range(0, jobs, BATCH):
        queue.send_batch(["{}"] * min(BATCH, jobs - sent))
    if with_asyncio:
        work = AsyncQueue("bench", url).work(nothing, concurrency=CONCURRENCY, until_empty=True)
        seconds = timed(lambda: asyncio.run(work))
    else:
        seconds = timed(lambda: queue.work(lambda _: None, concurrency=CONCURRENCY, until_empty=True))
    assert queue.stats()["acked"] == jobs
    return seconds


class ThreadWorker(rq.SimpleWorker):
    """RQ's worker that does not fork, without the signals that only a main thread may use."""

    death_penalty_class = TimerDeathPenalty

    def _install_signal_handlers(self) -> None:
        pass


def redis_queue(port: int, jobs: int, spawn: Callable[..., Any], worker_class: Any) -> float:
    """An RQ worker runs one job at a time, so this starts 16. Their start and shutdown are not timed."""
    started = multiprocessing.Barrier(CONCURRENCY + 1)
    finished = multiprocessing.Semaphore(0)

    class Worker(worker_class):
        def bootstrap(self, *arguments: Any, **options: Any) -> None:
            super().bootstrap(*arguments, **options)
            started.wait(TIMEOUT_SECONDS)

        def execute_job(self, *arguments: Any, **options: Any) -> None:
            super().execute_job(*arguments, **options)
            finished.release()

    def work() -> None:
        Worker(["bench"], connection=Redis("127.0.0.1", port)).work(logging_level="ERROR")

    def drain() -> None:
        for _ in range(jobs):
            assert finished.acquire(timeout=TIMEOUT_SECONDS)

    queue = rq.Queue("bench", connection=Redis("127.0.0.1", port))
    # An ack keeps no result either.
    queue.enqueue_many([rq.Queue.prepare_data("os.getpid", result_ttl=0) for _ in range(jobs)])
    try:
        for _ in range(CONCURRENCY):
            spawn(target=work, daemon=True).start()
        started.wait(TIMEOUT_SECONDS)
        seconds = timed(drain)
    finally:
        for child in multiprocessing.active_children():
            child.kill()
    assert queue.count == 0 and queue.failed_job_registry.count == 0
    return seconds


def main(system: str, port: int, jobs: int) -> None:
    systems: dict[str, Callable[[], float]] = {
        "highwater": lambda: highwater(port, jobs, with_asyncio=False),
        "highwater-async": lambda: highwater(port, jobs, with_asyncio=True),
        "rq-threads": lambda: redis_queue(port, jobs, threading.Thread, ThreadWorker),
        "rq-processes": lambda: redis_queue(port, jobs, multiprocessing.get_context("fork").Process, rq.SimpleWorker),
    }
    print(jobs / systems[system]())


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
