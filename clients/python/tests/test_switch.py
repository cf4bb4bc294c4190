"""Changes of the writer, rollbacks, and what a copy costs. Each file stands for a machine."""

import contextlib
import json
import os
import sqlite3
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from fixture import SERVER, TOKEN, Case, eventually, highwater, outage
from highwater_db import Queue, gate
from highwater_db._extension import call
from proxy import Proxy


def write(db, value):
    with gate(db, 60):
        db.execute("BEGIN IMMEDIATE")
        db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY AUTOINCREMENT, x)")
        return db.execute("INSERT INTO t (x) VALUES (?)", [value]).lastrowid


def values(db):
    return [x for (x,) in db.execute("SELECT x FROM t ORDER BY id")]


def run(*arguments):
    env = {**os.environ, "HIGHWATER_TOKEN": TOKEN}
    return subprocess.run(["highwater", *arguments], env=env, text=True, capture_output=True, check=False)


def close(db):
    db.close()
    call("SELECT highwater_detach(?)", db.path)


class Machines(Case):
    def machine(self, name, url=None, role="failover"):
        return self.open(f"{name}.db", url, role=role, check_same_thread=False)

    def writer(self, name="a", url=None):
        db = self.machine(name, url)
        write(db, "first")
        eventually(lambda: db.status()["writer"])
        return db

    def proxy(self):
        proxy = Proxy()
        self.addCleanup(proxy.close)
        return proxy, self.url.replace(SERVER, proxy.url)

    def queue(self):
        queue = self.enterContext(Queue(self.name, token=TOKEN))
        queue.create()
        return queue

    @contextlib.contextmanager
    def background(self, work):
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            result = pool.submit(work, stop)
            try:
                yield
            finally:
                stop.set()
            result.result()


class Switches(Machines):
    def test_a_busy_worker_loses_nothing_in_a_switch(self):
        queue, a, b = self.queue(), self.writer(), self.machine("b")
        inbox = self.machine("a")

        def handle(message, db):
            db.execute("INSERT INTO t (x) VALUES (?)", [message.body])
            time.sleep(0.02)

        jobs = [f"job {number}" for number in range(60)]
        for job in jobs:
            queue.send(job)
        with self.background(lambda stop: queue.work(handle, inbox=inbox, stop=stop)):
            for db in [b, a] * 3:
                time.sleep(0.2)
                write(db, "request")
            eventually(lambda: queue.stats()["acked"] == len(jobs))
        self.assertCountEqual(values(a), ["first", *jobs, *["request"] * 6])

    def test_a_directory_is_promoted_and_fails_back_at_once(self):
        urls = [f"{self.url}-{number}" for number in range(20)]
        (self.folder / "b").mkdir()
        old = [self.machine(f"a{number}", url) for number, url in enumerate(urls)]
        for db in old:
            write(db, "first")
        eventually(lambda: all(db.status()["writer"] for db in old))
        new = [self.machine(f"b/{number}", url) for number, url in enumerate(urls)]
        promoted = json.loads(highwater("db", "promote", self.folder / "b", "--json"))["databases"]
        self.assertEqual([result["changed"] for result in promoted], [True] * len(urls))
        for a, b in zip(old, new, strict=True):
            with b:
                b.execute("INSERT INTO t (x) VALUES ('unconfirmed')")
            write(a, "back")
            self.assertEqual(values(a), ["first", "unconfirmed", "back"])

    def read_as_replaced_writer(self):
        proxy, url = self.proxy()
        old = self.writer(url=url)
        proxy.hold()
        # An open long poll would still deliver the request to step down.
        time.sleep(2)
        write(self.machine("b"), "second")
        self.assertEqual(values(old), ["first"])
        proxy.resume()
        eventually(lambda: values(old) == ["first", "second"])
        return old

    def test_synced_does_not_confirm_what_a_replaced_writer_read(self):
        old = self.read_as_replaced_writer()
        with self.fails("fenced"):
            old.synced(30)
        old.synced(30)

    def test_synced_covers_the_reads_of_another_thread(self):
        old = self.read_as_replaced_writer()
        with ThreadPoolExecutor(1) as pool:
            with self.fails("fenced"):
                pool.submit(old.synced, 30).result()
            pool.submit(old.synced, 30).result()

    def test_jobs_without_a_writer_are_reported_until_a_worker_takes_over(self):
        proxy, url = self.proxy()
        queue, a, b = self.queue(), self.writer(url=url), self.machine("b")
        with gate(a):
            a.enqueue(self.name, "job")
        eventually(lambda: queue.stats()["ready"] == 1)
        time.sleep(3)
        proxy.hold()
        self.addCleanup(proxy.resume)
        eventually(lambda: f"tests/{self.name}" in run("status", "--json").stdout)
        with self.background(lambda stop: queue.work(lambda message, db: None, inbox=b, stop=stop)):
            eventually(lambda: queue.stats()["acked"] == 1)


class Rollbacks(Machines):
    def roll_back(self, commit):
        highwater("db", "rollback", self.url, "--commit", str(commit), "--yes")

    def test_an_undone_job_is_skipped_and_its_id_is_not_reused(self):
        queue, db = self.queue(), self.writer()

        def order(name):
            db.execute("BEGIN IMMEDIATE")
            with gate(db):
                db.enqueue(self.name, name)
            return write(db, name)

        order("kept")
        good = db.status()["commits"]["acknowledged"]
        undone = order("undone")
        eventually(lambda: queue.stats()["ready"] == 2)
        self.roll_back(good)
        self.assertGreater(order("later"), undone)
        eventually(lambda: queue.stats()["ready"] == 3)
        handled = []
        queue.work(lambda message, db: handled.append(message.body), inbox=db, until_empty=True)
        self.assertEqual(handled, ["kept", "later"])

    def test_an_undone_job_suppresses_no_later_one(self):
        queue, db = self.queue(), self.writer()
        queue.update(dedup_window_seconds=600)

        def enqueue(body, **options):
            db.execute("BEGIN IMMEDIATE")
            with gate(db):
                db.enqueue(self.name, body, **options)

        enqueue("kept", key="kept")
        good = db.status()["commits"]["acknowledged"]
        enqueue("unique", unique_key="page")
        enqueue("keyed", key="order")
        eventually(lambda: queue.stats()["ready"] == 3)
        self.roll_back(good)
        write(db, "later")
        enqueue("kept", key="kept")
        enqueue("unique", unique_key="page")
        enqueue("keyed", key="order")
        eventually(lambda: queue.stats()["ready"] == 5)
        handled = []
        queue.work(lambda message, db: handled.append(message.body), inbox=db, until_empty=True)
        self.assertCountEqual(handled, ["kept", "unique", "keyed"])

    def test_undone_effects_of_kept_jobs_are_counted(self):
        queue, db = self.queue(), self.writer()

        def enqueue(count):
            db.execute("BEGIN IMMEDIATE")
            with gate(db):
                for _ in range(count):
                    db.enqueue(self.name, "job")

        enqueue(1)
        queue.work(lambda message, db: None, inbox=db, until_empty=True)
        enqueue(2)
        good = db.status()["commits"]["acknowledged"]
        enqueue(4)
        queue.work(lambda message, db: None, inbox=db, until_empty=True)
        result = run("db", "rollback", self.url, "--commit", str(good), "--yes", "--json")
        self.assertIn("the effects of 2 jobs of kept commits", result.stderr)
        self.assertEqual(json.loads(result.stdout)["undone_job_effects"], 2)

    def undone_effects(self, commit: int) -> int:
        result = highwater("db", "rollback", self.url, "--commit", str(commit), "--yes", "--json")
        return int(json.loads(result)["undone_job_effects"])

    def test_undone_effects_of_other_senders_are_counted(self) -> None:
        queue, db = self.queue(), self.writer()
        good = db.status()["commits"]["acknowledged"]
        queue.send("direct")
        other = self.open("other.db", self.url + "-other")
        for _ in range(good + 1):
            write(other, "earlier")
        with gate(other):
            other.enqueue(self.name, "of another database")
        eventually(lambda: queue.stats()["ready"] == 2)
        queue.work(lambda message, db: None, inbox=db, until_empty=True)
        self.assertEqual(self.undone_effects(good), 2)

    def test_undoing_a_rollback_counts_the_jobs_that_were_skipped_meanwhile(self) -> None:
        queue, db = self.queue(), self.writer()
        good = db.status()["commits"]["acknowledged"]
        db.execute("BEGIN IMMEDIATE")
        with gate(db):
            for _ in range(3):
                db.enqueue(self.name, "job")
        enqueued = db.status()["commits"]["acknowledged"]
        eventually(lambda: queue.stats()["ready"] == 3)
        self.assertEqual(self.undone_effects(good), 0)
        write(db, "later")
        queue.work(lambda message, db: self.fail("its commit is undone"), inbox=db, until_empty=True)
        self.assertEqual(queue.stats()["acked"], 3)
        self.assertEqual(self.undone_effects(enqueued), 3)

    def test_writes_wait_for_a_rollback(self):
        db = self.writer()
        good = db.status()["commits"]["acknowledged"]
        write(db, "mistake")

        def load(stop):
            while not stop.wait(0.01):
                write(db, "load")

        with self.background(load):
            self.roll_back(good)
        write(db, "load")
        self.assertEqual(set(values(db)), {"first", "load"})

    def test_a_future_time_gets_a_warning(self):
        self.writer()
        self.assertIn("future", run("db", "restore", self.url, self.folder / "b.db", "--at", "2200-01-01 00:00").stderr)


class Paths(Machines):
    def test_an_expired_branch_keeps_its_path_until_it_is_deleted(self):
        self.writer()
        preview = f"{self.url}-preview"
        highwater("db", "branch", self.url, preview, "--expires", "1s")
        eventually(lambda: run("db", "history", preview).returncode == 3)
        with self.assertRaisesRegex(sqlite3.Error, "branch that has expired"):
            self.machine("b", preview)
        highwater("db", "delete", preview, "--yes")
        write(self.machine("c", preview), "new")

    def test_a_replica_does_not_follow_another_database_at_its_path(self):
        close(self.writer())
        replica = self.machine("replica", role="replica")
        highwater("db", "delete", self.url, "--yes")
        write(self.machine("b"), "unrelated")
        eventually(lambda: "recreated" in str(replica.status()["replication"]["last_error"]))
        self.assertEqual(values(replica), ["first"])


class Costs(Machines):
    def test_a_large_commit_is_downloaded_once(self):
        proxy, url = self.proxy()
        writer, replica = self.writer(), self.machine("b", url, "replica")
        size = 24 << 20
        write(writer, os.urandom(size))
        eventually(lambda: replica.position() == writer.position())
        self.assertLess(proxy.response_bytes, 1.25 * size)

    def test_a_rollback_sends_only_the_pages_that_differ(self):
        db = self.writer()
        write(db, os.urandom(2_000_000))
        expected = values(db)
        commit = json.loads(highwater("db", "promote", db.path, "--json"))["commit"]
        write(db, os.urandom(50_000))

        def stream_end():
            return int(json.loads(highwater("stream", "head", self.url, "--json"))["next_offset"])

        before = stream_end()
        highwater("db", "rollback", self.url, "--commit", str(commit), "--yes")
        self.assertLess(stream_end() - before, 50_000)
        eventually(lambda: values(db) == expected)

    def test_idle_replicas_share_their_requests(self):
        proxy, url = self.proxy()
        for number in range(30):
            write(self.machine(f"a{number}", f"{self.url}-{number}"), "first")
            self.machine(f"b{number}", f"{url}-{number}", "replica")
        time.sleep(3)
        before = proxy.requests
        time.sleep(4)
        self.assertLess(proxy.requests - before, 30)

    def test_the_backlog_counts_compressed_bytes(self):
        db = self.open(max_pending_bytes=1 << 20)
        write(db, "first")
        with outage():
            for _ in range(40):
                with db:
                    db.execute("INSERT INTO t (x) VALUES (?)", ["text " * 20_000])
        db.synced(30)
