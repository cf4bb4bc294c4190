"""The table of faults that all queue clients share."""

import asyncio
import json
import signal
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor

from highwater_db import AsyncQueue, Queue, QueueError


class TimeLimit(Exception):
    pass


def interrupt(*_):
    raise TimeLimit


def client(kind, case):
    return kind("q", case["urls"][0], nodes=case["urls"][1:], retry_for=case["retry_ms"] / 1000)


def call(queue, step):
    if step["call"] == "send":
        return queue.send("x" * step["bytes"], key=step["key"])
    return queue.ack("lease") if step["call"] == "ack" else queue.receive()


def outcome(result):
    if isinstance(result, QueueError):
        return "unknown" if result.unconfirmed else result.code
    if isinstance(result, TimeLimit | TimeoutError):
        return "cancelled"
    return repr(result) if isinstance(result, BaseException) else "ok"


def blocking_round(queue, step):
    if not step["cancel_ms"]:
        with ThreadPoolExecutor(step["count"]) as pool:
            calls = [pool.submit(call, queue, step) for _ in range(step["count"])]
        return [outcome(one.exception()) for one in calls]
    signal.setitimer(signal.ITIMER_REAL, step["cancel_ms"] / 1000)
    try:
        return [outcome(call(queue, step))]
    except Exception as error:
        return [outcome(error)]
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


class Contract(unittest.TestCase):
    def setUp(self):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        self.server = self.enterContext(subprocess.Popen([sys.executable, "contract/server.py"], text=True, **pipes))
        self.cases = json.loads(self.server.stdout.readline())

    def check(self, outcomes):
        _, failures = self.server.communicate(json.dumps(outcomes))
        self.assertEqual(self.server.returncode, 0, failures)

    def test_queue(self):
        def run(name):
            queue = self.enterContext(client(Queue, self.cases[name]))
            return name, [blocking_round(queue, step) for step in self.cases[name]["rounds"]]

        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, interrupt))
        # Only the main thread gets signals.
        cancelling = [name for name, case in self.cases.items() if any(step["cancel_ms"] for step in case["rounds"])]
        with ThreadPoolExecutor(len(self.cases)) as pool:
            others = pool.map(run, self.cases.keys() - cancelling)
            self.check(dict([*map(run, cancelling), *others]))

    def test_async_queue(self):
        async def run(queue, case):
            rounds = []
            for step in case["rounds"]:
                limit = step["cancel_ms"] and step["cancel_ms"] / 1000
                calls = [asyncio.wait_for(call(queue, step), limit) for _ in range(step["count"])]
                rounds.append(list(map(outcome, await asyncio.gather(*calls, return_exceptions=True))))
            return rounds

        async def run_all():
            queues = [client(AsyncQueue, case) for case in self.cases.values()]
            results = await asyncio.gather(*map(run, queues, self.cases.values()))
            await asyncio.to_thread(self.check, dict(zip(self.cases, results, strict=True)))

        asyncio.run(run_all())
