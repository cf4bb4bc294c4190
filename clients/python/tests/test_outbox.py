"""`enqueue`: what reaches the queue, and what is rejected."""

import sqlite3
from collections.abc import Callable
from contextlib import suppress

import sqlalchemy
from fixture import TOKEN, Case, eventually
from highwater_db import Connection, Message, Queue


class Outbox(Case):
    def setUp(self) -> None:
        super().setUp()
        self.queue = self.enterContext(Queue(self.name, token=TOKEN))
        self.queue.create(dedup_window_seconds=60)
        self.db = self.open()

    def messages(self) -> list[Message]:
        """Rows are sent in order, so a last one shows that all the others have arrived."""
        with self.db:
            self.db.enqueue(self.name, "last")
        eventually(lambda: "last" in [message.body for message in self.queue.browse()])
        return self.queue.browse()[:-1]

    def test_rollbacks_and_savepoints_also_of_the_first_message(self) -> None:
        db = self.db
        db.execute("BEGIN")
        db.enqueue(self.name, "rolled back with the table")
        db.rollback()
        self.assertEqual(db.execute("SELECT name FROM sqlite_schema").fetchall(), [])
        with db:
            db.execute("BEGIN")
            for body in ("first", "second"):
                db.execute("SAVEPOINT part")
                db.enqueue(self.name, "rolled back to a savepoint")
                db.execute("ROLLBACK TO part")
                db.enqueue(self.name, body)
        with suppress(ZeroDivisionError), db:
            db.enqueue(self.name, "rolled back")
            raise ZeroDivisionError
        self.assertEqual([message.body for message in self.messages()], ["first", "second"])

    def test_the_first_message_works_inside_running_statements(self) -> None:
        def loop(sql: str) -> Callable[[Connection], None]:
            def run(db: Connection) -> None:
                for (number,) in db.execute(sql):
                    db.enqueue(self.name, str(number))

            return run

        def trigger(db: Connection) -> None:
            db.create_function("notify", 1, lambda number: db.enqueue(self.name, str(number)))
            db.execute("CREATE TEMP TRIGGER changed AFTER UPDATE ON t BEGIN SELECT notify(NEW.x); END")
            db.execute("UPDATE t SET x = x")

        def through_sqlalchemy(db: Connection) -> None:
            with sqlalchemy.create_engine("sqlite://", creator=lambda: db).begin() as connection:
                for (number,) in connection.exec_driver_sql("UPDATE t SET x = x RETURNING x"):
                    connection.connection.enqueue(self.name, str(number))

        uses = [loop("UPDATE t SET x = x RETURNING x"), loop("SELECT x FROM t"), trigger, through_sqlalchemy]
        cases = [(use, level) for use in uses for level in ("DEFERRED", None)]
        for number, (use, level) in enumerate(cases):
            with self.subTest(number):
                db = self.open(f"{number}.db", f"{self.url}-{number}", isolation_level=level)
                db.execute("CREATE TABLE t AS SELECT column1 AS x FROM (VALUES (1), (2), (3))")
                with db:
                    use(db)
        self.assertEqual(number, 7)
        eventually(lambda: self.queue.stats()["ready"] >= 24)
        self.assertCountEqual([message.body for message in self.messages()], ["1", "2", "3"] * 8)

    def test_a_table_without_its_triggers_is_never_committed(self) -> None:
        db = self.db
        db.execute("CREATE TABLE t AS SELECT 1 AS x UNION SELECT 2")
        db.set_authorizer(lambda action, *_: action == sqlite3.SQLITE_CREATE_TRIGGER)
        rows = db.execute("UPDATE t SET x = 0 RETURNING x")
        with self.assertRaisesRegex(sqlite3.DatabaseError, "rolled back"):
            db.enqueue(self.name, "denied")
        rows.close()
        db.commit()
        self.assertEqual(db.execute("SELECT name, x FROM sqlite_schema, t").fetchall(), [("t", 1), ("t", 2)])

    def test_a_first_message_that_is_rolled_back_leaves_the_owner_alone(self) -> None:
        self.db.execute("CREATE TABLE t (x)")
        self.db.synced(30)
        standby = self.open("standby.db")
        standby.row_factory = lambda cursor, row: 1 / 0
        standby.enqueue(self.name, "rolled back")
        standby.rollback()
        self.db.synced(30)
        self.assertTrue(standby.status()["standby"])
        with standby:
            standby.enqueue(self.name, "takes over")
        eventually(lambda: [message.body for message in self.queue.browse()] == ["takes over"])

    def test_enabling_a_database_that_is_no_branch_is_harmless(self) -> None:
        self.db.enable_outbox()
        self.assertEqual(self.messages(), [])

    def test_options_of_send(self) -> None:
        with self.db:
            self.db.enqueue(self.name, b"\xff\0", key="k", group="g", attributes={"é": "😀"}, ttl_seconds=600)
            self.db.enqueue(self.name, b"", priority=9)
            self.db.enqueue(self.name, "later", delay_seconds=600.5)
        self.assertEqual(len({message.origin for message in self.messages()} - {None}), 3)
        urgent, binary, _ = self.queue.receive(10)
        self.assertEqual(urgent.body, b"")
        self.assertEqual((binary.body, binary.key, binary.group), (b"\xff\0", "k", "g"))
        self.assertEqual(binary.attributes, {"é": "😀"})
        self.assertEqual([message.body for message in self.queue.browse("delayed")], ["later"])

    def test_a_bad_message_fails_only_its_statement(self) -> None:
        bad = {"queue": "no spaces", "body": "x" * (2**20 + 1), "priority": 10, "attributes": {"n": 1}}
        with self.db:
            self.db.enqueue(self.name, "kept")
            for field, value in bad.items():
                with self.fails("invalid_message") as raised:
                    self.db.enqueue(**{"queue": self.name, "body": "bad", field: value})
                self.assertIn(field, str(raised.exception))
            self.assertRaises(TypeError, self.db.enqueue, self.name, {"not": "text"})
            self.assertRaises(ValueError, self.db.enqueue, self.name, "bad", delay_seconds=float("nan"))
        self.assertEqual([message.body for message in self.messages()], ["kept"])
