"""The inbox: each message's writes happen once, whatever becomes of its handler or its worker."""

import asyncio
import gc
import json
import os
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest import mock

from fixture import SERVER, TOKEN, Case, eventually, highwater
from highwater_db import AsyncQueue, Connection, Error, Message, Queue
from highwater_db._queue import inbox, worker
from proxy import Proxy

PATIENCE = 30


def insert(message: Message, db: Connection) -> None:
    db.execute("INSERT INTO applied VALUES (?)", [message.body])


class InboxCase(Case):
    def create(self, *bodies: str, **settings: Any) -> None:
        self.queue = self.enterContext(Queue(self.name, token=TOKEN))
        self.queue.create(**{"retry_delay": (0, 0), **settings})
        self.queue.send_batch(bodies)
        self.db = self.open()
        self.db.execute("CREATE TABLE applied (body)")
        self.db.synced()

    def restored(self) -> list[str]:
        path = self.folder / f"restored-{time.monotonic_ns()}.db"
        highwater("db", "restore", "--detached", self.url, str(path))
        with closing(sqlite3.connect(path)) as db:
            return sorted(body for (body,) in db.execute("SELECT body FROM applied"))

    def dead(self) -> list[str | None]:
        return [message.reason for message in self.queue.browse("dead")]


class Handlers(InboxCase):
    def test_threads_and_tasks_take_turns_and_failures_roll_back(self) -> None:
        bodies = [f"{number:02}" for number in range(24)]
        self.create(*bodies[:12])

        def fails_once(message: Message, db: Connection) -> None:
            insert(message, db)
            if message.attempts == 1:
                raise OSError("down")

        async def awaits(message: Message, db: Connection) -> None:
            (before,) = db.execute("SELECT count(*) FROM applied").fetchone()
            await asyncio.sleep(0.002)
            self.assertEqual(db.execute("SELECT count(*) FROM applied").fetchone(), (before,))
            fails_once(message, db)

        options = {"inbox": self.db, "concurrency": 4, "until_empty": True}
        with self.assertLogs("highwater_db", "ERROR") as logs:
            self.queue.work(fails_once, **options)
            self.queue.send_batch(bodies[12:])
            asyncio.run(AsyncQueue(self.name, token=TOKEN).work(awaits, **options))
        self.assertEqual((self.restored(), len(logs.output)), (bodies, 24))

    def test_until_empty_waits_for_the_outbox(self) -> None:
        self.create("1")

        def count_up(message: Message, db: Connection) -> None:
            insert(message, db)
            if message.body != "9":
                db.enqueue(self.name, str(int(message.body) + 1))

        self.queue.work(count_up, inbox=self.db, until_empty=True)
        self.assertEqual(self.restored(), list("123456789"))

    def test_a_full_database_ends_the_worker_and_spends_no_attempt(self) -> None:
        self.create("large", max_attempts=1)

        def fills(message: Message, db: Connection) -> None:
            db.execute("PRAGMA max_page_count = 1")
            db.execute("INSERT INTO applied VALUES (zeroblob(100000))")

        with self.assertRaisesRegex(Error, "^full: "):
            self.queue.work(fills, inbox=self.db, until_empty=True)
        self.queue.work(insert, inbox=self.db, until_empty=True)
        self.assertEqual(self.restored(), ["large"])

    def test_a_long_wait_for_the_lock_is_logged(self) -> None:
        self.create("waits")
        self.db.execute("BEGIN IMMEDIATE")
        stop = threading.Event()
        with mock.patch.object(inbox, "_LOCK_WARNING_SECONDS", 0), mock.patch.object(inbox, "_log") as log:
            log.warning.side_effect = lambda *_: stop.set()
            self.queue.work(insert, inbox=self.db, stop=stop)
        self.assertIn("write lock", log.warning.call_args.args[0])
        self.db.rollback()

    def test_a_block_is_a_savepoint_and_a_commit_is_rejected(self) -> None:
        self.create("block", "commit", "SQL", "rollback", max_attempts=1)
        self.db.row_factory = sqlite3.Row
        self.db.execute("PRAGMA foreign_keys = ON")

        def handle(message: Message, db: Connection) -> None:
            self.assertEqual(db.execute("PRAGMA foreign_keys").fetchone()["foreign_keys"], 1)
            with suppress(KeyError), db:
                insert(message, db)
                raise KeyError
            with db:
                insert(message, db)
            if message.body == "commit":
                db.commit()
            elif message.body != "block":
                db.execute("COMMIT" if message.body == "SQL" else "ROLLBACK")

        with self.assertLogs("highwater_db"):
            self.queue.work(handle, inbox=self.db, until_empty=True)
        self.db.synced()
        self.assertEqual(self.restored(), ["SQL", "block"])
        for reason, text in zip(self.dead(), ["cannot call commit", "committed", "rolled back"], strict=True):
            self.assertIn(text, reason)

    def test_unfit_handlers_take_no_attempt(self) -> None:
        self.create("kept")
        self.assertRaisesRegex(TypeError, "two arguments", self.queue.work, lambda _: None, inbox=self.db)

        async def never_awaited(message: Message, db: Connection) -> None:
            insert(message, db)

        with self.assertWarnsRegex(RuntimeWarning, "never awaited"):
            self.assertRaisesRegex(TypeError, "async", self.queue.work, never_awaited, inbox=self.db)
            gc.collect()
        self.assertEqual([message.attempts for message in self.queue.receive()], [1])
        self.assertEqual(self.restored(), [])

    def test_an_abandoned_handler_loses_its_transaction(self) -> None:
        self.create("hangs", max_attempts=1)
        resume, errors = threading.Event(), []

        def hangs(message: Message, db: Connection) -> None:
            insert(message, db)
            resume.wait(PATIENCE)
            try:
                db.execute("WITH late AS (SELECT 'late') INSERT INTO applied SELECT * FROM late")
            except sqlite3.Error as error:
                errors.append(str(error))

        with self.assertLogs("highwater_db"), mock.patch.object(worker, "_GRACE_SECONDS", 0.1):
            self.queue.work(hangs, inbox=self.db, timeout_seconds=0.3, until_empty=True)
        self.queue.send("next")
        self.queue.work(insert, inbox=self.db, until_empty=True)
        resume.set()
        eventually(lambda: errors)
        self.assertEqual((self.restored(), errors), (["next"], ["attempt to write a readonly database"]))

    def test_waiting_for_the_write_lock_is_no_timeout(self) -> None:
        self.create("waits", max_attempts=1)
        other = self.open(check_same_thread=False)
        other.execute("BEGIN IMMEDIATE")
        threading.Timer(1.3, other.rollback).start()
        self.queue.work(insert, inbox=self.db, timeout_seconds=1, until_empty=True)
        self.assertEqual((self.restored(), self.dead()), (["waits"], []))

    def test_markers_are_pruned_after_30_days(self) -> None:
        self.create("first")
        self.queue.work(insert, inbox=self.db, until_empty=True)
        with self.db:
            old = "INSERT INTO highwater_inbox VALUES ('old', ?1, unixepoch() - ?1 * 86400)"
            self.db.executemany(old, [(29,), (31,)])
        self.queue.send("second")
        self.queue.work(insert, inbox=self.db, until_empty=True)
        kept = self.db.execute("SELECT message FROM highwater_inbox WHERE queue = 'old'").fetchall()
        self.assertEqual(kept, [("29",)])


class Faults(InboxCase):
    """The worker reaches the stream and the queue through separate proxies. Each database file is a machine."""

    kind = "blocking"

    def setUp(self) -> None:
        super().setUp()
        self.create("job")
        self.next = self.enterContext(Queue(f"{self.name}-next", token=TOKEN))
        self.next.create()
        self.to_stream = self.enterContext(closing(Proxy()))
        self.to_queue = self.enterContext(closing(Proxy()))
        self.db.close()
        self.path = self.folder / "worker.db"

    def start(self) -> subprocess.Popen[str]:
        script = Path(__file__).with_name("inbox_worker.py")
        stream_url = self.url.replace(SERVER, self.to_stream.url)
        command = [sys.executable, script, self.kind, stream_url, self.path, self.name, self.to_queue.url]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        environment = {**os.environ, "HIGHWATER_TOKEN": TOKEN}
        process = self.enterContext(subprocess.Popen(command, env=environment, text=True, **pipes))
        self.addCleanup(process.kill)
        return process

    def run_until_before(self, step: str) -> None:
        # A first message makes the worker the database's owner.
        self.worker = self.start()
        self.worker.stdout.readline()
        self.queue.send("faulty")
        print(file=self.worker.stdin, flush=True)
        self.lease = self.worker.stdout.readline().strip()
        if step == "sync":
            self.to_stream.hold()
            print(file=self.worker.stdin, flush=True)
            eventually(lambda: json.loads(highwater("db", "status", "--json", self.path))["commits"]["pending"])
            self.assert_unacked()
        elif step == "ack":
            self.to_queue.hold(b"/settle")
            print(file=self.worker.stdin, flush=True)
            self.assertTrue(self.to_queue.holding.wait(PATIENCE))

    def assert_unacked(self) -> None:
        time.sleep(0.2)
        self.assertEqual(self.queue.stats()["acked"], 1)

    def kill(self) -> None:
        self.worker.kill()
        self.worker.wait()
        # In place of waiting for the lease to end.
        self.queue.release(self.lease)

    def take_over(self) -> Connection:
        successor = self.open("successor.db")
        successor.execute("CREATE TABLE IF NOT EXISTS takeover (x)")
        successor.synced()
        return successor

    def assert_fenced(self) -> None:
        self.assertIn("fenced", self.worker.communicate("\n", PATIENCE)[1].splitlines()[-1])
        self.assertEqual(self.worker.returncode, 1)

    def finish_elsewhere(self, expected_attempts: list[int]) -> None:
        attempts = []

        def handle(message: Message, db: Connection) -> None:
            attempts.append(message.attempts)
            insert(message, db)
            db.enqueue(f"{self.name}-next", message.body)

        self.queue.work(handle, inbox=self.take_over(), until_empty=True)
        self.assertEqual(attempts, expected_attempts)
        self.assert_applied_once()

    def assert_applied_once(self) -> None:
        self.assertEqual((self.restored(), self.queue.stats()["acked"]), (["faulty", "job"], 2))
        eventually(lambda: self.next.stats()["sent"] >= 2)
        self.assertEqual([message.body for message in self.next.browse()], ["job", "faulty"])

    def test_kill_before_the_commit(self) -> None:
        self.run_until_before("commit")
        self.kill()
        self.finish_elsewhere([1])

    def test_kill_before_the_sync(self) -> None:
        self.run_until_before("sync")
        self.kill()
        self.finish_elsewhere([1])

    def test_kill_before_the_ack(self) -> None:
        self.run_until_before("ack")
        self.kill()
        self.finish_elsewhere([])

    def test_a_duplicate_waits_for_its_local_marker(self) -> None:
        self.run_until_before("sync")
        self.kill()
        restarted = self.start()
        eventually(lambda: self.queue.stats()["leased"] == 1)
        self.assert_unacked()
        self.to_stream.resume()
        self.assertEqual((restarted.communicate("", PATIENCE)[0], restarted.returncode), ("", 0))
        self.assert_applied_once()

    def test_fence_before_the_commit(self) -> None:
        self.run_until_before("commit")
        self.take_over()
        self.assert_fenced()
        self.finish_elsewhere([1])

    def test_fence_before_the_sync(self) -> None:
        self.run_until_before("sync")
        self.take_over()
        self.to_stream.resume()
        self.assert_fenced()
        self.finish_elsewhere([1])

    def test_fence_before_the_ack(self) -> None:
        self.run_until_before("ack")
        self.queue.release(self.lease)
        self.finish_elsewhere([])
        self.to_queue.resume()
        self.worker.communicate("", PATIENCE)
        self.assert_applied_once()


class AsyncFaults(Faults):
    """Only the wait for the server differs."""

    kind = "async"
    test_kill_before_the_commit = test_kill_before_the_sync = test_kill_before_the_ack = None
    test_fence_before_the_commit = test_fence_before_the_ack = None


class Processes(InboxCase):
    def test_processes_share_an_inbox(self) -> None:
        bodies = [f"{number:02}" for number in range(60)]
        self.create(*bodies)
        script = Path(__file__).with_name("inbox_worker.py")
        options = {"env": {**os.environ, "HIGHWATER_TOKEN": TOKEN}, "stdin": subprocess.DEVNULL}
        following = self.enterContext(Queue(f"{self.name}-next", token=TOKEN))
        following.create()
        workers = []
        for kind in ("blocking", "async", "blocking"):
            command = [sys.executable, script, kind, self.url, self.db.path, self.name, SERVER]
            workers.append(subprocess.Popen(command, stdout=subprocess.DEVNULL, **options))
        self.assertEqual([process.wait(4 * PATIENCE) for process in workers], [0, 0, 0])
        eventually(lambda: following.stats()["sent"] >= len(bodies))
        self.assertEqual(self.restored(), bodies)
        self.assertCountEqual([message.body for message in following.browse()], bodies)
