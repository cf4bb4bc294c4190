"""A process that works two queues, whose jobs are on their last attempt after two crashes."""

import threading
from unittest.mock import Mock

from fixture import TOKEN, eventually
from highwater_db import Queue
from highwater_db._queue.turns import Turns
from test_queue_workers import PATIENCE, QueueCase

WORKERS = """
import os, threading
def handle(message):
    os.write(1, message.body.encode() + b"\\n")
    time.sleep({"crash": 0.3, "fine": 1, "long": 60}[message.body])
    if message.body == "crash":
        os._exit(1)
other = threading.Thread(target=lambda: Queue(NAME + "-0").work(handle, until_empty=True))
other.start()
asyncio.run(AsyncQueue(NAME + "-1").work(handle, until_empty=True))
other.join()
"""


class SharedProcess(QueueCase):
    def suspects(self, *bodies: str) -> list[Queue]:
        queues = [self.enterContext(Queue(f"{self.name}-{index}", token=TOKEN)) for index in range(len(bodies))]
        for queue, body in zip(queues, bodies, strict=True):
            queue.create(lease_seconds=2, max_attempts=3)
            queue.send(body)
        for _ in range(2):
            for queue in queues:
                queue.receive(lease_seconds=1)
            self.await_expiry(queues)
        return queues

    def await_expiry(self, queues: list[Queue]) -> None:
        eventually(lambda: all(queue.stats()["leased"] == 0 for queue in queues))

    def test_only_the_job_that_crashes_is_dead(self) -> None:
        crashing, healthy = queues = self.suspects("crash", "fine")
        for _ in range(2):
            with self.process(WORKERS) as process:
                process.wait(PATIENCE)
            self.await_expiry(queues)
        self.assert_stats(crashing, dead=1)
        self.assert_stats(healthy, acked=1)

    def test_jobs_that_outlast_their_turns_run_together_and_lose_no_attempt(self) -> None:
        queues = self.suspects("long", "long")
        with self.process(WORKERS) as process:
            deadline = threading.Timer(PATIENCE, process.kill)
            deadline.start()
            self.addCleanup(deadline.cancel)
            for _ in queues:
                self.assertEqual(process.stdout and process.stdout.readline(), "long\n")
        self.await_expiry(queues)
        for queue in queues:
            self.assert_stats(queue, ready=1, dead=0)

    def test_a_turn_pauses_other_queues_for_minutes_at_most(self) -> None:
        turns, worker, week = Turns(), Mock(), 7 * 86_400
        turns.join(worker)
        self.assertEqual(turns.limit(worker, week), week)
        turns.join(Mock())
        self.assertEqual([turns.limit(worker, 5), turns.limit(worker, week)], [5, 600])
