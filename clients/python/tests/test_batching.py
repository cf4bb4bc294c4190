"""Concurrent sends and acks share requests."""

import asyncio
import http.client
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock
from urllib.parse import urlsplit

from fixture import SERVER, TOKEN, Case, eventually
from highwater_db import AsyncQueue, Queue, QueueError, Unauthorized


class Forward(BaseHTTPRequestHandler):
    """Lists the POST requests. The next of `server.hooks` runs before a response, and may return "lose"."""

    def do_POST(self):
        if self.command == "POST":
            self.server.posts.append(self.path.rsplit("/", 1)[1])
        upstream = http.client.HTTPConnection(urlsplit(SERVER).netloc)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        upstream.request(self.command, self.path, body, {"Authorization": self.headers["Authorization"]})
        response = upstream.getresponse()
        data = response.read()
        upstream.close()
        if self.server.hooks and self.server.hooks.pop(0)() == "lose":
            return
        self.send_response_only(response.status)
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST


def outcome(result):
    if isinstance(result, QueueError):
        return "unknown" if result.unconfirmed else result.code
    return type(result).__name__ if isinstance(result, BaseException) else "ok"


def gather(queue, calls):
    async def run():
        async with queue:
            return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(run())


class Batching(Case):
    def setUp(self):
        super().setUp()
        proxy = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Forward))
        self.posts = proxy.posts = []
        self.hooks = proxy.hooks = []
        threading.Thread(target=proxy.serve_forever, args=[0.01]).start()
        self.addCleanup(proxy.shutdown)
        self.address = f":{proxy.server_port}"
        self.direct = Queue(self.name, token=TOKEN)
        self.direct.create(dedup_window_seconds=600, lease_seconds=600)
        self.pool = self.enterContext(ThreadPoolExecutor(16))

    def client(self, kind, **options):
        return kind(self.name, self.address, **{"token": TOKEN, **options})

    def stored(self):
        return [message.body for message in self.direct.browse(limit=1000)]

    def hold(self, then=None):
        """Holds the next response until the returned event is set."""
        resume = threading.Event()
        self.addCleanup(resume.set)
        self.hooks.append(lambda: resume.wait() and then)
        return resume

    def send_behind(self, queue, messages):
        """Sends one message, whose response is held, and then has a thread wait with each of the others."""
        calls = [self.pool.submit(queue.send, "first")]
        eventually(lambda: not self.hooks)
        waiting = queue._client._sends._by_process[os.getpid()].batches.waiting
        for body, options in messages:
            calls.append(self.pool.submit(queue.send, body, **options))
            eventually(lambda: len(waiting) == len(calls) - 1)
        return calls

    def test_tasks_share_requests_in_order(self):
        queue, bodies = self.client(AsyncQueue), [str(number) for number in range(201)]
        ids = gather(queue, map(queue.send, bodies))
        self.assertEqual(self.posts, ["batch", "batch", "messages"])
        self.assertEqual(self.stored(), bodies)
        self.assertEqual([message.id for message in self.direct.browse(limit=1000)], ids)

    def test_batches_stay_within_the_size_limit(self):
        queue = self.client(AsyncQueue)
        results = gather(queue, map(queue.send, ["x" * 200_000] * 6 + ["x" * (2**20 + 1)]))
        self.assertEqual(list(map(outcome, results)), ["ok"] * 6 + ["message_too_large"])
        self.assertEqual(sorted(self.posts), ["batch"] * 3 + ["messages"])

    def test_large_sends_to_an_ordered_queue_keep_their_order(self):
        self.direct.delete()
        self.direct.create(ordered=True)
        queue, sizes = self.client(AsyncQueue), [900_000, 40_000, 800_000, 41_000, 490_000, 42_000]
        gather(queue, [queue.send("x" * size) for size in sizes])
        self.assertEqual(list(map(len, self.stored())), sizes)

    def test_a_call_does_not_wait_for_a_request_whose_callers_have_left(self):
        queue = self.client(AsyncQueue, retry_for=0)
        self.hold("lose")

        async def run():
            first = asyncio.create_task(queue.send("a"))
            await asyncio.to_thread(eventually, lambda: not self.hooks)
            second = asyncio.create_task(queue.send("b"))
            await asyncio.sleep(0)
            first.cancel()
            await second

        asyncio.run(run())
        self.assertEqual(self.stored(), ["a", "b"])

    def test_threads_share_requests_and_a_bad_message_fails_alone(self):
        self.direct.update(max_bytes=10_000)
        resume, key = self.hold(), {"key": "k"}
        messages = [("a", key), ("a", key), ("x", key), ("b", {}), ("x", {"priority": 12}), ("x" * 20_000, {})]
        calls = self.send_behind(self.client(Queue, retry_for=0), [*messages, ("c", {})])
        resume.set()
        expected = ["ok", "ok", "ok", "dedup_key_mismatch", "ok", "invalid_request", "queue_full", "ok"]
        self.assertEqual([outcome(call.exception()) for call in calls], expected)
        self.assertEqual(calls[1].result(), calls[2].result())
        self.assertEqual(self.posts[:2], ["messages", "batch"])
        self.assertEqual(self.stored(), ["first", "a", "b", "c"])

    def test_racing_threads_get_their_own_ids(self):
        bodies = [str(number) for number in range(500)]
        sent = dict(zip(self.pool.map(self.direct.send, bodies), bodies, strict=True))
        self.assertEqual({message.id: message.body for message in self.direct.browse(limit=1000)}, sent)
        self.assertEqual(len(sent), 500)

    def test_only_a_stale_ack_fails(self):
        self.direct.send_batch(["a", "b", "c"])
        queue, messages = self.client(AsyncQueue), self.direct.receive(3)
        self.direct.release(messages[1])
        self.direct.receive()
        self.assertEqual(list(map(outcome, gather(queue, map(queue.ack, messages)))), ["ok", "stale_token", "ok"])
        self.assertEqual((self.posts, self.stored()), (["settle"], ["b"]))

    def test_a_wrong_key_fails_every_call_with_one_request(self):
        queue = self.client(AsyncQueue, token="wrong")
        for error in gather(queue, map(queue.send, "abc")):
            self.assertIsInstance(error, Unauthorized)
            self.assertEqual((outcome(error), error.status), ("unauthorized", 401))
        self.assertEqual(self.posts, ["batch"])

    def test_an_error_before_the_request_is_no_unknown_outcome(self):
        queue = self.client(AsyncQueue)
        with mock.patch.dict("sys.modules", httpx=None):
            self.assertEqual(list(map(outcome, gather(queue, map(queue.send, "ab")))), ["ModuleNotFoundError"] * 2)

    def test_only_keyed_sends_retry_after_a_lost_response(self):
        queue = self.client(AsyncQueue)
        self.hooks.append(lambda: "lose")
        results = gather(queue, [queue.send("plain"), queue.send("keyed", key="k")])
        self.assertEqual((list(map(outcome, results)), self.stored()), (["unknown", "ok"], ["plain", "keyed"]))

    def test_a_call_behind_a_lost_response_is_unsent_and_keeps_its_deadline(self):
        for retry_for, expected in [(0, "unreachable"), (30, "ok")]:
            resume = self.hold("lose")
            calls = self.send_behind(self.client(Queue, retry_for=retry_for), [("waiting", {})])
            resume.set()
            self.assertEqual([outcome(call.exception()) for call in calls], ["unknown", expected])
        self.assertEqual(self.stored(), ["first", "first", "waiting"])

    def test_cancelling_a_call_spares_the_others_and_withdraws_it_if_unsent(self):
        queue, resume = self.client(AsyncQueue), self.hold()

        async def run():
            tasks = [asyncio.create_task(queue.send(body)) for body in "ab"]
            await asyncio.to_thread(eventually, lambda: not self.hooks)
            tasks += [asyncio.create_task(queue.send(body)) for body in "cd"]
            await asyncio.sleep(0)
            tasks[0].cancel()
            tasks[2].cancel()
            resume.set()
            return await asyncio.gather(*tasks, return_exceptions=True)

        self.assertEqual(list(map(outcome, asyncio.run(run()))), ["CancelledError", "ok"] * 2)
        self.assertEqual(self.stored(), ["a", "b", "d"])

    def test_a_forked_child_sends_only_its_own_calls(self):
        queue, resume = self.client(Queue), self.hold()
        calls = self.send_behind(queue, [("parent", {})])
        if (child := os.fork()) == 0:
            try:
                signal.alarm(30)
                queue.send("child")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        resume.set()
        calls[1].result()
        self.assertEqual(self.stored(), ["first", "child", "parent"])

    def test_a_signal_handler_can_send_and_interrupt_a_send(self):
        queue = self.client(Queue)

        def handle(*_):
            queue.send("handler")
            raise KeyboardInterrupt

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handle))
        self.hooks.append(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1) or "lose")
        with self.assertRaises(KeyboardInterrupt):
            queue.send("interrupted")
        self.pool.submit(queue.send, "later").result(30)
        self.assertEqual(self.stored(), ["interrupted", "handler", "later"])
