"""The whole queue client, and workers whose handlers, leases or processes fail."""

import asyncio
import os
import pickle
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest import mock

from fixture import TOKEN, Case, eventually, outage
from highwater_db import AsyncQueue, Message, NewMessage, PermanentFailure, Queue, RetryAfter, Settlement
from highwater_db._queue import worker

PATIENCE = 30


class QueueCase(Case):
    def create(self, *bodies: str, **settings: Any) -> Queue:
        queue = self.enterContext(Queue(self.name, token=TOKEN))
        queue.create(**settings)
        queue.send_batch(bodies)
        return queue

    def assert_stats(self, queue: Queue, **expected: int) -> None:
        stats = queue.stats()
        self.assertEqual({name: stats[name] for name in expected}, expected)

    @contextmanager
    def process(self, code: str) -> Iterator[subprocess.Popen[str]]:
        prelude = f"import asyncio, sys, time\nfrom highwater_db import *\nNAME = {self.name!r}\n"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        environment = {**os.environ, "HIGHWATER_TOKEN": TOKEN}
        with subprocess.Popen([sys.executable, "-uc", prelude + code], env=environment, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()


class Clients(QueueCase):
    def test_delay_with_a_fraction_is_accepted(self) -> None:
        queue = self.create()
        queue.send("later", delay_seconds=600.5)
        self.assert_stats(queue, delayed=1)

    def test_batches_and_every_kind_of_settle(self) -> None:
        queue = self.create(retry_delay=(60, 60), dedup_window_seconds=60)
        self.assertEqual(queue.update(max_attempts=5)["retryDelay"], {"min": 60, "max": 60})
        ids = queue.send_batch(["a", b"\xff", NewMessage("c", key="k", attributes={"x": "y"}), "d", "e"])
        a, b, c, d, e = messages = queue.receive(10, wait_seconds=1)
        self.assertEqual(([one.id for one in messages], b.body, c.attributes), (ids, b"\xff", {"x": "y"}))
        queue.extend(a, 60)
        queue.ack(a)
        queue.nack(b, reason="\ud800" * 300)
        queue.dead_letter(c, reason="bad")
        queue.release(d)
        with self.fails("stale_token"):
            queue.ack(d)
        self.assertEqual(queue.settle([Settlement(d), Settlement(e)]), [False, True])
        self.assert_stats(queue, ready=1, delayed=1, dead=1, acked=2)
        self.assertEqual([(one.body, one.reason) for one in queue.browse("dead")], [("c", "bad")])
        self.assertEqual(queue.purge(), 3)
        queue.delete()
        with self.fails("queue_not_found"):
            queue.stats()

    def test_pause_schedules_and_a_redrive_of_one_dead_letter(self) -> None:
        dead = self.enterContext(Queue(f"{self.name}-dead", token=TOKEN))
        dead.create()
        queue = self.create("a", "b", dead_letter=f"{self.name}-dead")
        queue.pause()
        self.assertEqual(queue.receive(), [])
        queue.resume()
        queue.settle(Settlement(message, "dead-letter") for message in queue.receive(2))
        _, second = dead.browse()
        self.assertEqual(second.source_queue, self.name)
        dead.redrive(ids=[second.id])
        self.assertEqual([message.body for message in queue.receive(2, wait_seconds=PATIENCE)], ["b"])
        self.assert_stats(queue, expired=0)

        queue.set_schedule("tick", "* * * * * *", b"\xff", time_zone="Europe/Berlin")
        self.assertEqual(queue.get_schedule("tick")["timeZone"], "Europe/Berlin")
        self.assertEqual([schedule["name"] for schedule in queue.list_schedules()], ["tick"])
        self.assertEqual(queue.receive(wait_seconds=PATIENCE)[0].body, b"\xff")
        queue.delete_schedule("tick")
        self.assertEqual(queue.list_schedules(), [])

    def test_the_async_client_serves_concurrent_calls(self) -> None:
        async def main() -> None:
            async with AsyncQueue(self.name, token=TOKEN) as queue:
                await queue.create()
                waiting = asyncio.create_task(queue.receive(wait_seconds=PATIENCE))
                ids = await asyncio.gather(*(queue.send(str(number)) for number in range(120)))
                messages = await waiting + await queue.receive(100) + await queue.receive(100)
                self.assertCountEqual([message.id for message in messages], ids)
                self.assertEqual(await queue.settle(map(Settlement, messages)), [True] * 120)

        asyncio.run(main())

    def test_connections_are_kept_alive_and_replaced_once_closed(self) -> None:
        ports, closed = [], threading.Event()

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["Content-Length"]))
                ports.append(self.client_address[1])
                self.wfile.write(b'HTTP/1.1 201 -\r\nContent-Length: 10\r\n\r\n{"id":"1"}')
                self.close_connection = len(ports) == 2

        class Server(ThreadingHTTPServer):
            def close_request(self, request: Any) -> None:
                request.close()
                closed.set()

        server = self.enterContext(Server(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        with Queue("q", f":{server.server_port}") as queue:
            queue.send("first")
            queue.send("second")
            self.assertTrue(closed.wait(PATIENCE))
            queue.send("third")

        async def main() -> None:
            async with AsyncQueue("q", f":{server.server_port}") as queue:
                await queue.send("fourth")
                await queue.send("fifth")

        asyncio.run(main())
        self.assertEqual([ports.index(port) for port in ports], [0, 0, 2, 3, 3])

    def test_importing_the_package_loads_no_http_library(self) -> None:
        with self.process("print('httpx' in sys.modules)") as process:
            self.assertEqual(process.stdout.read(), "False\n")


class Workers(QueueCase):
    def test_backoff_spreads_ten_attempts_over_minutes(self) -> None:
        self.assertEqual({worker.backoff_seconds(1) for _ in range(100)}, {1, 2})
        self.assertGreaterEqual(sum(worker.backoff_seconds(attempts) for attempts in range(1, 10)), 511)
        self.assertLessEqual(worker.backoff_seconds(1_000_000), 600)

    def test_failures_back_off_retry_later_or_are_permanent(self) -> None:
        errors = {"fails": OSError("down"), "later": RetryAfter(59.5), "never": PermanentFailure("no such user")}
        queue = self.create(*errors)

        def handle(message: Message) -> None:
            raise errors[pickle.loads(pickle.dumps(message)).body]

        with self.assertLogs("highwater_db"), mock.patch.object(worker, "backoff_seconds", return_value=60):
            queue.work(handle, until_empty=True)
        self.assertEqual([one.reason for one in queue.browse("delayed")], ["OSError('down')", "retry after 60 s"])
        self.assertEqual([one.reason for one in queue.browse("dead")], ["no such user"])

    def test_handlers_run_concurrently_and_groups_stay_in_order(self) -> None:
        queue, together, seen = self.create(ordered=True), threading.Barrier(4, timeout=PATIENCE), []
        queue.send_batch(NewMessage(step, group=group) for step in "123" for group in "abcd")
        queue.work(lambda message: (together.wait(), seen.append(message.body)), concurrency=4, until_empty=True)
        self.assertEqual("".join(seen), "111122223333")
        self.assert_stats(queue, acked=12)

    def test_a_timeout_fails_handlers_that_return_or_hang(self) -> None:
        queue, end = self.create("hangs", "returns", max_attempts=1), threading.Event()
        self.addCleanup(end.set)
        with self.assertLogs("highwater_db"), mock.patch.object(worker, "_GRACE_SECONDS", 0.2):
            queue.work(
                lambda message: (end if message.body == "hangs" else message.cancelled).wait(),
                timeout_seconds=0.1,
                until_empty=True,
            )
        self.assertEqual([one.reason for one in queue.browse("dead")], ["timed out after 0.1 s"] * 2)

    def test_a_handler_learns_that_its_lease_is_lost(self) -> None:
        queue, cancelled = self.create("purged", lease_seconds=1), []

        def handle(message: Message) -> None:
            if message.body == "purged":
                queue.purge()
                cancelled.append(message.cancelled.wait(PATIENCE))
                queue.send("cut off")
            elif len(cancelled) == 1:
                with outage():
                    cancelled.append(message.cancelled.wait(PATIENCE))
                stop.set()

        stop = threading.Event()
        with self.assertLogs("highwater_db"):
            queue.work(handle, stop=stop)
        self.assertEqual(cancelled, [True, True])
        self.assert_stats(queue, acked=0)

    def test_an_exit_counts_an_attempt(self) -> None:
        async def exits(_: Message) -> None:
            sys.exit(2)

        queue = self.create("poison", "good", max_attempts=2, retry_delay=(0, 0))
        with self.assertLogs("highwater_db"):
            self.assertRaises(SystemExit, queue.work, lambda _: sys.exit(2))
            self.assertRaises(SystemExit, asyncio.run, AsyncQueue(self.name, token=TOKEN).work(exits))
        self.assert_stats(queue, dead=1, ready=1)

    def test_sigterm_lets_the_running_handler_finish(self) -> None:
        queue = self.create("first", "second", "third")
        for acked, code in enumerate(["Queue(NAME).work(handle)", "asyncio.run(AsyncQueue(NAME).work(handle))"], 1):
            with self.process(f"handle = lambda message: input('running\\n')\n{code}") as process:
                self.assertEqual(process.stdout.readline(), "running\n")
                process.send_signal(signal.SIGTERM)
                process.communicate("finish\n", PATIENCE)
                self.assertEqual(process.returncode, 0)
            self.assert_stats(queue, acked=acked, ready=3 - acked)

    def test_stop_does_not_wait_out_an_outage(self) -> None:
        queue, stop = self.create("unsettled"), threading.Event()
        with ExitStack() as until_stopped, mock.patch.object(worker, "_STOP_SECONDS", 0.2):

            def handle(_: Message) -> None:
                until_stopped.enter_context(outage())
                stop.set()

            with self.assertLogs("highwater_db") as logs:
                queue.work(handle, stop=stop)
        self.assertIn("stopping without the server: 1 messages", logs.output[0])

    def test_async_handlers_are_cancelled_by_a_timeout_and_with_their_worker(self) -> None:
        queue = self.create("times out", max_attempts=1)

        async def main() -> None:
            client, started = AsyncQueue(self.name, token=TOKEN), asyncio.Barrier(3)
            with self.assertLogs("highwater_db") as logs:
                await client.work(lambda _: asyncio.sleep(PATIENCE), timeout_seconds=0.1, until_empty=True)
            self.assertEqual(len(logs.output), 1, logs.output)

            async def handle(_: Message) -> None:
                await started.wait()
                await asyncio.sleep(PATIENCE)

            queue.send_batch(["released"] * 2)
            working = asyncio.create_task(client.work(handle, concurrency=2))
            await started.wait()
            working.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await working

        asyncio.run(main())
        self.assert_stats(queue, dead=1, ready=2)
        self.assertEqual([message.attempts for message in queue.receive(2)], [1, 1])

    def test_a_blocked_event_loop_keeps_its_lease(self) -> None:
        queue, stolen = self.create("slow", lease_seconds=2), []

        async def handle(_: Message) -> None:
            time.sleep(2.2)
            stolen.extend(queue.receive())

        asyncio.run(AsyncQueue(self.name, token=TOKEN).work(handle, until_empty=True))
        self.assertEqual(stolen, [])
        self.assert_stats(queue, acked=1)


class Isolation(QueueCase):
    def test_job_that_crashes_its_worker_is_the_only_dead_letter(self) -> None:
        queue = self.create("fine", "huge", "fine", "fine", lease_seconds=2, max_attempts=3)
        code = (
            "import os\n"
            "def handle(message):\n"
            "    if message.body == 'huge':\n"
            "        os._exit(1)\n"
            "    time.sleep(0.5)\n"
            "Queue(NAME).work(handle, concurrency=4, until_empty=True)"
        )
        for _ in range(4):
            with self.process(code) as process:
                process.wait(PATIENCE)
            eventually(lambda: queue.stats()["leased"] == 0)
        self.assert_stats(queue, acked=3, dead=1)

    def test_suspect_that_waits_for_its_turn_loses_no_attempt(self) -> None:
        queue = self.create("suspect", lease_seconds=1, max_attempts=3)
        for _ in range(2):
            queue.receive()
            eventually(lambda: queue.stats()["leased"] == 0)
        [suspect] = queue.receive(lease_seconds=60)
        queue.send("long")
        code = "Queue(NAME).work(lambda message: print(message.body) or time.sleep(60), concurrency=2)"
        with self.process(code) as process:
            self.assertEqual(process.stdout and process.stdout.readline(), "long\n")
            queue.release(suspect)
            eventually(lambda: queue.stats()["leased"] == 2)
        eventually(lambda: queue.stats()["leased"] == 0)
        self.assert_stats(queue, ready=2, dead=0)

    def test_jobs_that_should_run_alone_can_wait_for_each_other(self) -> None:
        queue = self.create("a", "b", lease_seconds=5, max_attempts=3)
        for _ in range(2):
            queue.receive(max=2, lease_seconds=1)
            eventually(lambda: queue.stats()["leased"] == 0)
        both = threading.Barrier(2)
        queue.work(lambda _: both.wait(PATIENCE), concurrency=2, until_empty=True)
        self.assert_stats(queue, acked=2)


class Retakes(QueueCase):
    def test_restarts_repeat_no_running_job(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"
        data = self.enterContext(tempfile.TemporaryDirectory())
        server = self.enterContext(ExitStack())

        def restart() -> None:
            server.close()
            command = ["highwater", "serve", "--listen", address, "--groups", "1", "--data", data]
            server.callback(server.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).terminate)

        def handle(message: Message) -> None:
            starts.append(message.id)
            if len(starts) == 1:
                restart()
                eventually(lambda: queue.stats()["leased"] == 1)
                restart()

        starts: list[str] = []
        restart()
        queue = self.enterContext(Queue(self.name, f"http://{address}"))
        queue.create(lease_seconds=300, retake_seconds=15)
        sent = queue.send("long")
        queue.work(handle, until_empty=True)
        self.assertEqual(starts, [sent])
        self.assert_stats(queue, acked=1)
