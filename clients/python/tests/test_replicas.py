import asyncio
import threading
import time

import highwater_db
from fixture import SERVER, TOKEN, Case, eventually, highwater, outage
from highwater_db import Queue, gate
from proxy import Proxy


class Replicas(Case):
    def writer(self, url=None):
        with gate(self.open("writer.db", url, role="failover")) as db:
            db.execute("CREATE TABLE t (x)")
        return db

    def test_a_replica_needs_only_the_read_scope(self):
        with self.fails("not_found"):
            self.open(role="replica")
        with self.fails("usage"):
            self.open(role="reader")
        writer = self.writer()
        replica = self.open(role="replica", token=highwater("key", "create", "--scopes", "read").strip())
        with gate(writer):
            writer.execute("INSERT INTO t VALUES (1)")
        replica.wait(writer.position(), 30)
        self.assertEqual(replica.execute("SELECT x FROM t").fetchall(), [(1,)])
        for token in (None, "\ud800", "\0"):
            asyncio.run(replica.await_position(token, 30))
        with self.assertRaises(highwater_db.ReadOnlyReplica), replica:
            replica.execute("DELETE FROM t")
        with self.fails("replica"):
            Queue(self.name, token=TOKEN).work(lambda message, db: None, inbox=replica)
        with outage():
            replica.wait(writer.position(), 0)
            self.assertRaises(highwater_db.WaitTimeout, replica.wait, timeout=0.05)

    def test_a_rejected_key_is_named_by_every_role_and_by_a_write(self):
        self.writer()
        reader = highwater("key", "create", "--scopes", "read").strip()
        key = highwater("key", "create", "--scopes", "create,append,read,snapshot").strip()
        replica = self.open("replica.db", role="replica", token=key)
        standby = self.open("standby.db", role="failover", token=key)
        highwater("key", "revoke", key[3:15], "--yes")
        for db in (replica, standby):
            eventually(lambda db=db: db.status()["replication"]["condition"] == "unauthorized")
        for db, cause in [(standby, "unauthorized"), (self.open(role="failover", token=reader), "forbidden")]:
            with self.fails("stale") as raised, db:
                db.execute("INSERT INTO t VALUES (1)")
            self.assertIn(cause, str(raised.exception))

    def test_a_replica_follows_without_polling(self):
        writer = self.writer()
        proxy = Proxy()
        self.addCleanup(proxy.close)
        replica = self.open(url=self.url.replace(SERVER, proxy.url), role="replica")
        proxy.hold(b"HEAD ")
        for _ in range(3):
            with gate(writer):
                writer.execute("INSERT INTO t VALUES (1)")
            eventually(lambda: replica.position() == writer.position())
        self.assertEqual(replica.execute("SELECT count(*) FROM t").fetchall(), [(3,)])

    def test_a_replaced_writer_with_an_unsent_commit_stops(self):
        proxy = Proxy()
        self.addCleanup(proxy.close)
        old = self.writer(self.url.replace(SERVER, proxy.url))
        proxy.hold()
        with old:
            old.execute("INSERT INTO t VALUES ('unsent')")
        with gate(self.open(role="failover")) as new:
            new.execute("INSERT INTO t VALUES ('new')")
        proxy.resume()
        with self.fails("fenced"):
            old.wait(new.position(), 30)
        self.assertEqual(old.status()["commits"]["pending"], 1)

    def test_a_worker_waits_until_its_machine_is_the_writer(self):
        self.writer()
        standby = self.open(role="failover", check_same_thread=False)
        queue = self.enterContext(Queue(self.name, token=TOKEN))
        queue.create()
        queue.send("job")
        stop = threading.Event()
        worker = threading.Thread(target=lambda: queue.work(lambda message, db: None, inbox=standby, stop=stop))
        worker.start()
        self.addCleanup(worker.join)
        self.addCleanup(stop.set)
        time.sleep(0.5)
        self.assertEqual((queue.stats()["ready"], standby.status()["takeovers"]), (1, 0))
        with gate(self.open()) as web:
            web.execute("INSERT INTO t VALUES (1)")
        eventually(lambda: queue.stats()["acked"] == 1)
