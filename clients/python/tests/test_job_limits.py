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

    def test_a_dedup_key_drops_a_committed_job_only_if_the_first_is_pending_or_done(self) -> None:
        self.jobs.create(dedup_window_seconds=600)
        db = self.open()

        def enqueue(*keys: str) -> None:
            with db:
                for key in keys:
                    db.enqueue(self.name, key, key=key)
            wait_for_jobs(db)

        enqueue("acked", "dead", "purged")
        acked, dead = self.jobs.receive(2)
        self.jobs.ack(acked)
        self.jobs.dead_letter(dead)
        self.jobs.purge()
        for _ in range(2):
            enqueue("acked", "dead", "purged")
        self.assertEqual([message.body for message in self.jobs.receive(10)], ["dead", "purged"])

    def test_a_send_can_follow_a_running_job(self):
        self.jobs.create()
        first = self.jobs.send("first", unique_key="a", follow_up=True)
        (running,) = self.jobs.receive()
        follow_up = self.jobs.send("second", unique_key="a", follow_up=True)
        self.assertNotEqual(follow_up, first)
        self.assertEqual(self.jobs.send("third", unique_key="a", follow_up=True), follow_up)
        self.assertEqual(self.jobs.receive(), [])
        self.jobs.ack(running)
        self.assertEqual([message.body for message in self.jobs.receive()], ["second"])

    def test_a_handler_enqueues_its_next_step_under_its_own_key(self):
        steps = []

        def step(message, db):
            steps.append(int(message.body))
            if steps[-1] < 20:
                db.enqueue(self.name, str(steps[-1] + 1), unique_key="import")

        self.jobs.create()
        db = self.open()
        with db:
            db.enqueue(self.name, "1", unique_key="import")
        self.jobs.work(step, inbox=db, until_empty=True)
        self.assertEqual(steps, list(range(1, 21)))

    def test_until_empty_waits_for_jobs_behind_the_slot_of_a_dead_worker(self):
        self.jobs.create(max_in_flight_per_group=1)
        for body in ("abandoned", "hidden"):
            self.jobs.send(body, group="a")
        self.jobs.receive(lease_seconds=2)
        self.jobs.work(lambda _: None, groups=["a"], until_empty=True)
        self.assertEqual(self.jobs.stats()["acked"], 2)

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
