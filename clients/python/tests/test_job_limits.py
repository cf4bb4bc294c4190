"""Unique jobs, snoozes and delivery limits."""

from unittest import mock

from fixture import TOKEN, Case
from highwater_db import Queue, QueueError, Snooze
from highwater_db._queue.transport import Transport
from highwater_db.testing import wait_for_jobs


class JobLimits(Case):
    def setUp(self):
        super().setUp()
        self.jobs = self.enterContext(Queue(self.name, token=TOKEN))

    def test_unique_key_holds_for_sends_and_the_outbox(self):
        self.jobs.create()
        db = self.open()
        for key in ["a", "a", "long" * 100, "long" * 100]:
            db.enqueue(self.name, "first", unique_key=key, attributes={"kept": "yes"})
        db.commit()
        wait_for_jobs(db)
        first, _ = self.jobs.receive(10)
        self.assertEqual((first.unique_key, first.attributes), ("a", {"kept": "yes"}))
        self.assertEqual(self.jobs.send("second", unique_key="a"), first.id)
        self.jobs.ack(first)
        self.assertNotEqual(self.jobs.send("third", unique_key="a"), first.id)

    def test_snooze_uses_no_attempt(self):
        def handle(message):
            raise Snooze(600)

        self.jobs.create(max_attempts=1)
        self.jobs.send_batch(["a", "b"])
        self.jobs.snooze(self.jobs.receive()[0], 600)
        self.jobs.work(handle, until_empty=True)
        self.assertEqual([message.attempts for message in self.jobs.browse("delayed")], [0, 0])

    def test_snooze_becomes_a_retry_if_the_server_rejects_it(self):
        request = Transport.request

        async def older_server(transport, method, path, body=None, **options):
            if "snooze" in str(body):
                raise QueueError("invalid_request", "unknown op", 400)
            return await request(transport, method, path, body, **options)

        def handle(message):
            if message.body == "later":
                raise Snooze(600)

        self.jobs.create()
        self.jobs.send_batch(["later", "now"])
        with mock.patch.object(Transport, "request", older_server), self.assertLogs("highwater_db", "WARNING"):
            self.jobs.work(handle, concurrency=2, until_empty=True)
        self.assertEqual([(one.body, one.attempts) for one in self.jobs.browse("delayed")], [("later", 1)])
        self.assertEqual(self.jobs.stats()["acked"], 1)

    def test_worker_drains_a_limited_queue(self):
        self.jobs.create(max_in_flight=1, max_deliveries_per_second=4)
        self.jobs.send_batch(list("abcdef"))
        ready = []
        self.jobs.work(lambda _: ready.append(self.jobs.stats()["ready"]), concurrency=4, until_empty=True)
        self.assertEqual(ready, [5, 4, 3, 2, 1, 0])
