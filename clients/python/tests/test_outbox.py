"""`enqueue`: what reaches the queue, and what is rejected."""

from contextlib import suppress

from fixture import TOKEN, Case, eventually
from highwater_db import Message, Queue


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
