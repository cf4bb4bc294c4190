"""Clients and workers whose node accepts connections and never responds."""

import json
import threading
import time

from fixture import SERVER, TOKEN, Case
from highwater_db import Message, Queue
from proxy import Proxy

LEASE_SECONDS = 3
NO_PRIMARY = b'{"code": "no_primary", "requestId": "1", "detail": "an election"}'
UNAVAILABLE = b"HTTP/1.1 503 Unavailable\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(NO_PRIMARY)


class HungNodes(Case):
    def proxy(self) -> Proxy:
        proxy = Proxy()
        self.addCleanup(proxy.close)
        return proxy

    def work_once(
        self, url: str, nodes: list[str], hung: Proxy, job_seconds: float, lease_seconds: int = LEASE_SECONDS
    ) -> None:
        """The node `hung` stops responding when the job starts."""
        direct = self.enterContext(Queue(self.name, token=TOKEN))
        direct.create(lease_seconds=lease_seconds)
        direct.send("job")
        cancellations: list[bool] = []
        stop = threading.Event()

        def handle(message: Message) -> None:
            hung.requests = 0
            hung.hold()
            cancellations.append(message.cancelled.wait(job_seconds))
            stop.set()

        self.enterContext(Queue(self.name, url, token=TOKEN, nodes=nodes)).work(handle, stop=stop)
        self.assertEqual((cancellations, direct.stats()["acked"], hung.requests), ([False], 1, 1))

    def test_lease_is_extended_through_another_node(self) -> None:
        hung = self.proxy()
        self.work_once(hung.url, [hung.url.upper() + "/", SERVER], hung, LEASE_SECONDS + 0.5)

    def test_ack_does_not_return_to_a_hung_node_during_an_election(self) -> None:
        hung, other = self.proxy(), self.proxy()
        seen: list[bytes] = []

        def reject_twice(request: bytes) -> bytes | None:
            seen.append(request)
            return UNAVAILABLE + NO_PRIMARY if len(seen) <= 2 else None

        other.intercept = reject_twice
        self.work_once(hung.url, [hung.url, other.url], hung, 0)

    def test_lease_survives_a_follower_that_waits_for_a_hung_primary(self) -> None:
        follower, primary = self.proxy(), self.proxy()
        primary.hold()
        self.work_once(follower.url, [primary.url, SERVER], follower, 5.5, lease_seconds=5)

    def test_job_that_was_leased_through_a_hung_node_keeps_its_lease(self) -> None:
        node, other, resumed, stop = self.proxy(), self.proxy(), threading.Event(), threading.Event()
        self.addCleanup(resumed.set)
        direct = self.enterContext(Queue(self.name, token=TOKEN))
        direct.create(lease_seconds=6)
        direct.send("job")
        seen: list[tuple[int, int]] = []

        def hold_job(response: bytes) -> bytes:
            if b'"job"' in response:
                resumed.wait()
            return response

        def delay_job(response: bytes) -> bytes:
            # An extension that counts from this response would come too late.
            if b'"job"' in response:
                time.sleep(1)
            return response

        def handle(message: Message) -> None:
            # The lease of the first receive would end meanwhile.
            seen.append((message.attempts, len(direct.receive(wait_seconds=3))))
            stop.set()

        node.rewrite, other.rewrite = hold_job, delay_job
        self.enterContext(Queue(self.name, node.url, token=TOKEN, nodes=[other.url])).work(handle, stop=stop)
        self.assertEqual(seen, [(1, 0)])

    def test_stop_releases_a_job_that_was_leased_through_a_hung_node(self) -> None:
        node, resumed, stop = self.proxy(), threading.Event(), threading.Event()
        self.addCleanup(resumed.set)
        direct = self.enterContext(Queue(self.name, token=TOKEN))
        # A third of this lease is longer than a stop waits.
        direct.create(lease_seconds=30)
        direct.send("job")

        def stop_and_hang(response: bytes) -> bytes:
            if b'"job"' in response:
                stop.set()
                resumed.wait()
            return response

        node.rewrite = stop_and_hang
        self.enterContext(Queue(self.name, node.url, token=TOKEN, nodes=[SERVER])).work(lambda _: None, stop=stop)
        self.assertEqual([message.attempts for message in direct.receive(wait_seconds=0)], [1])

    def test_job_outlives_its_lease_while_a_new_primary_holds_its_retake(self) -> None:
        node, retaken, stop = self.proxy(), threading.Event(), threading.Event()
        queue = self.enterContext(Queue(self.name, node.url, token=TOKEN))
        queue.create(lease_seconds=2, retake_seconds=15)
        queue.send("job")

        def handle(message: Message) -> None:
            def hold_retake(request: bytes) -> bytes | None:
                if b"/retake " not in request:
                    return None
                message.cancelled.wait(2.2)
                node.rewrite = lambda response: response
                retaken.set()
                body = json.dumps({"lease": message.lease}).encode()
                return b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)

            node.intercept = hold_retake
            node.rewrite = lambda response: response.replace(b'"status":204', b'"status":410')
            retaken.wait(30)
            message.cancelled.wait(0.5)
            stop.set()

        queue.work(handle, stop=stop)
        self.assertEqual((retaken.is_set(), queue.stats()["acked"]), (True, 1))

    def test_ack_is_repeated_for_as_long_as_its_lease_lasts(self) -> None:
        node, rejected = self.proxy(), []
        queue = self.enterContext(Queue(self.name, node.url, token=TOKEN, retry_for=0))
        queue.create()
        queue.send("job")

        def reject_two_acks(request: bytes) -> bytes | None:
            if b"/settle " not in request or len(rejected) == 2:
                return None
            rejected.append(request)
            return UNAVAILABLE + NO_PRIMARY

        node.intercept = reject_two_acks
        queue.work(lambda message: None, until_empty=True)
        self.assertEqual((len(rejected), queue.stats()["acked"]), (2, 1))
