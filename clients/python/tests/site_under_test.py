"""A Django project in one file. test_django.py runs its checks, each in a process."""

import asyncio
import os

from django.db import OperationalError, connection
from django.http import HttpResponse, StreamingHttpResponse
from django.test import AsyncClient, Client, TestCase, override_settings
from django.urls import path
from fixture import outage
from highwater_db import SyncedTimeout


def insert():
    connection.cursor().execute("INSERT INTO t VALUES (%s)", ["view"])
    return "saved"


urlpatterns = [
    path("", lambda request: HttpResponse(insert())),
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
        with check.assertRaisesRegex(OperationalError, "backlog_full"):
            connection.cursor().execute("CREATE TABLE large AS SELECT randomblob(300000)")
            insert()
    connection.synced()
    os._exit(0)


class Isolated(TestCase):
    def test_the_database_is_empty(self):
        connection.cursor().execute("CREATE TABLE t (x)")
        connection.synced()
        self.assertEqual(self.client.get("/").status_code, 200)
