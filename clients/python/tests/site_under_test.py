"""A Django project in one file. test_django.py runs its checks, each in a process."""

import asyncio
import os
import pickle
from collections.abc import Callable

import highwater_db
from django.db import IntegrityError, OperationalError, connection, transaction
from django.http import HttpResponse, StreamingHttpResponse
from django.test import AsyncClient, Client, TestCase, override_settings
from django.urls import path
from fixture import TOKEN, outage
from highwater_db import BacklogFull, Fenced, SyncedTimeout, Unauthorized


def insert():
    connection.cursor().execute("INSERT INTO t VALUES (%s)", ["view"])
    return "saved"


def count():
    return connection.cursor().execute("SELECT count(*) FROM t").fetchone()[0]


urlpatterns = [
    path("", lambda request: HttpResponse(insert())),
    path("read", lambda request: HttpResponse(count())),
    path("stream", lambda request: StreamingHttpResponse(insert() for _ in range(1))),
]


def check_middleware():
    check = TestCase()
    for get in (lambda: Client().get("/"), lambda: asyncio.run(AsyncClient().get("/"))):
        with override_settings(HIGHWATER_SYNCED_TIMEOUT=0.1), outage():
            check.assertEqual(get().status_code, 504)
        check.assertEqual(get().content, b"saved")
        check.assertEqual(connection.connection.status()["commits"]["pending"], 0)
    with override_settings(HIGHWATER_SYNCED_TIMEOUT=3):
        chunks = iter(Client().get("/stream"))
    with outage():
        check.assertRaises(SyncedTimeout, next, chunks)
        with check.assertRaisesRegex(OperationalError, "backlog_full") as raised:
            connection.cursor().execute("CREATE TABLE large AS SELECT randomblob(300000)")
            insert()
    check.assertIsInstance(raised.exception, BacklogFull)
    connection.synced()
    os._exit(0)


def check_cookie():
    """The process is a standby that polls, so only a wait shows the other machine's commit at once."""
    check = TestCase()
    other = highwater_db.open(connection.settings_dict["OPTIONS"]["url"], "other.db", token=TOKEN, role="failover")
    with highwater_db.gate(other):
        other.execute("CREATE TABLE t (x)")
    count()
    for rows, client, run in ((b"1", Client(), lambda response: response), (b"2", AsyncClient(), asyncio.run)):
        with highwater_db.gate(other):
            other.execute("INSERT INTO t VALUES (1)")
        client.cookies["highwater_default"] = other.position()
        response = run(client.get("/read"))
        check.assertEqual((response.content, response.cookies), (rows, {}))
    with override_settings(HIGHWATER_SYNCED_TIMEOUT=0.1), outage():
        check.assertEqual(Client(headers={"cookie": "highwater_default=forged"}).get("/read").status_code, 503)
    for send in (Client().post, Client().get, lambda path: asyncio.run(AsyncClient().post(path))):
        check.assertEqual(send("/").cookies["highwater_default"].value, connection.position())


def check_errors() -> None:
    def fails(code: str, classes: list[type], use: Callable[[], object]) -> None:
        with TestCase().assertRaises(highwater_db.Error) as raised:
            use()
        for error in (raised.exception, pickle.loads(pickle.dumps(raised.exception))):
            assert error.code == code and all(isinstance(error, each) for each in classes), repr(error)

    options = connection.settings_dict["OPTIONS"]
    options["token"] = "wrong"
    fails("unauthorized", [Unauthorized, OperationalError], insert)
    options["token"] = TOKEN
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t AS SELECT 1 AS x UNION SELECT 2")
        for (number,) in cursor.execute("UPDATE t SET x = x RETURNING x"):
            connection.enqueue("missing", str(number))
    fails("invalid_message", [IntegrityError, OperationalError], lambda: connection.enqueue("a b", ""))
    connection.synced()

    @transaction.atomic
    def fenced_before_commit() -> None:
        insert()
        with highwater_db.gate(highwater_db.open(options["url"], "successor.db", token=TOKEN)) as successor:
            assert successor.execute("DELETE FROM highwater_outbox").rowcount == 2
        fails("fenced", [Fenced], connection.synced)

    for use in (fenced_before_commit, insert):
        fails("fenced", [Fenced, OperationalError], use)


class Isolated(TestCase):
    def test_the_database_is_empty(self):
        connection.cursor().execute("CREATE TABLE t (x)")
        connection.synced()
        self.assertEqual(self.client.get("/").status_code, 200)
