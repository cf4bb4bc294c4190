"""Errors keep their code and class on every path, and the classes that they had without a code."""

import pickle
import sqlite3
from typing import Any

import highwater_db
import sqlalchemy
from fixture import TOKEN, Case, outage
from highwater_db import BacklogFull, Connection, Error, Fenced, SyncedTimeout, Unauthorized
from sqlalchemy import orm


class Errors(Case):
    def owner(self, name: str = "app.db", **options: Any) -> Connection:
        db: Connection = self.open(name, isolation_level=None, **options)
        db.execute("CREATE TABLE t AS VALUES (1), (2), (3)")
        db.synced(30)
        return db

    def fence(self, db: Connection) -> None:
        with highwater_db.gate(self.open("successor.db")) as successor:
            successor.execute("INSERT INTO t VALUES (1)")
        self.assertRaises(Fenced, db.synced, 30)

    def check(self, error: BaseException, code: str, *classes: type) -> None:
        for copy in (error, pickle.loads(pickle.dumps(error))):
            self.assertEqual((copy.code, str(copy)), (code, str(error)))
            for each in classes:
                self.assertIsInstance(copy, each)

    def test_fenced_in_the_middle_of_a_query_and_of_a_transaction(self) -> None:
        db = self.owner()
        db.execute("CREATE TABLE large AS SELECT randomblob(50000) FROM t, t, t")
        db.synced(30)
        readers = [self.open().execute("SELECT * FROM large") for _ in range(4)]
        writer = self.open()
        writer.execute("INSERT INTO t VALUES (4)")
        self.fence(db)
        uses = [
            lambda: list(readers[0]),
            lambda: [readers[1].fetchone() for _ in range(27)],
            lambda: readers[2].fetchmany(size=27),
            readers[3].fetchall,
            writer.commit,
            lambda: db.executemany("INSERT INTO t VALUES (?)", [[1]]),
            lambda: db.executescript("SELECT * FROM t"),
            lambda: db.blobopen("t", "column1", 1, readonly=True),
            lambda: db.backup(sqlite3.connect(":memory:")),
            lambda: list(db.iterdump()),
        ]
        for number, use in enumerate(uses):
            with self.subTest(number), self.assertRaises(Fenced) as raised:
                use()
            self.check(raised.exception, "fenced", sqlite3.OperationalError)

    def test_a_stale_commit_is_still_a_lock_error(self) -> None:
        db = self.owner()
        standby = self.open("standby.db", timeout=0.5)
        standby.execute("INSERT INTO t VALUES (4)")
        db.execute("INSERT INTO t VALUES (5)")
        db.synced(30)
        with self.fails("stale") as raised:
            standby.commit()
        self.assertIn("database is locked", str(raised.exception))
        self.assertEqual(raised.exception.sqlite_errorcode, sqlite3.SQLITE_BUSY_SNAPSHOT)

    def test_errors_of_sqlite_get_no_code(self) -> None:
        db = self.owner(max_pending_bytes=50_000)
        with outage():
            db.execute("INSERT INTO t VALUES (randomblob(100000))")
            self.assertRaises(BacklogFull, db.execute, "DELETE FROM t")
        db.synced(30)
        db.execute("CREATE TRIGGER sold BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'fenced: a word'); END")
        db.execute("PRAGMA max_page_count = 1")
        for sql in ("INSERT INTO t VALUES (randomblob(100000))", "DELETE FROM t", "SELECT nothing"):
            with self.assertRaises(sqlite3.Error) as raised:
                db.execute(sql)
            self.assertNotIsInstance(raised.exception, Error)

    def test_functions_pragmas_and_triggers_of_the_extension(self) -> None:
        db = self.owner()
        db.enqueue("missing", "body")
        for sql, code, original in [
            ("PRAGMA journal_mode = DELETE", "journal_mode", sqlite3.OperationalError),
            ("SELECT highwater_status('/no/such.db')", "not_bound", sqlite3.OperationalError),
            ("INSERT INTO highwater_outbox (queue) VALUES ('a b')", "invalid_message", sqlite3.IntegrityError),
            ("UPDATE highwater_outbox SET body = ''", "invalid_message", sqlite3.IntegrityError),
        ]:
            with self.assertRaises(Error) as raised:
                db.execute(sql)
            self.check(raised.exception, code, original)
        with outage(), self.assertRaises(SyncedTimeout) as raised:
            db.execute("SELECT highwater_synced(?, 1)", [db.path])
        self.check(raised.exception, "synced_timeout", TimeoutError)

    def test_a_wrong_key(self) -> None:
        with self.assertRaises(Unauthorized) as raised:
            self.open(token="wrong")
        self.check(raised.exception, "unauthorized", Error)
        self.assertRaises(Unauthorized, highwater_db.branch, self.url, "branch", token="wrong")
        with self.assertRaises(Unauthorized) as raised, highwater_db.Queue(self.name, token="wrong") as queue:
            queue.stats()
        self.check(raised.exception, "unauthorized", highwater_db.QueueError)

    def test_sqlalchemy(self) -> None:
        def engine(token: str) -> sqlalchemy.Engine:
            return sqlalchemy.create_engine("sqlite://", creator=lambda: self.open(token=token))

        with self.assertRaises(Unauthorized) as raised:
            engine("wrong").connect()
        self.check(raised.exception, "unauthorized", sqlalchemy.exc.OperationalError)
        db = self.owner(max_pending_bytes=50_000)
        with orm.Session(engine(TOKEN)) as session:
            insert = sqlalchemy.text("INSERT INTO t VALUES (4)")
            with outage(), self.assertRaises(BacklogFull) as raised:
                session.execute(sqlalchemy.text("SELECT 1"))
                db.execute("INSERT INTO t VALUES (randomblob(100000))")
                session.execute(insert)
            self.check(raised.exception, "backlog_full", sqlalchemy.exc.OperationalError)
            self.assertEqual((raised.exception.orig.code, raised.exception.statement), ("backlog_full", insert.text))
            self.assertRegex(str(raised.exception), r"sqlalche\.me/e/\d+/e3q8")
            db.synced(30)
            session.execute(insert)
            self.fence(db)
            with self.assertRaises(Fenced) as raised:
                session.commit()
            self.check(raised.exception, "fenced", sqlalchemy.exc.OperationalError)
