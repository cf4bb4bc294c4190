"""Tasks and checks that test_django.py runs in processes of their own."""

import os
from contextlib import suppress
from datetime import timedelta
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.models import Session
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connection, transaction
from django.test import TestCase, TransactionTestCase
from django.utils import timezone
from highwater_db.django.tasks import InvalidTask, framework, non_atomic

task = framework.task(queue_name=settings.TASKS["default"]["QUEUES"][0])


def record(text: str) -> None:
    connection.cursor().execute("INSERT INTO done VALUES (%s)", [text])


@task
def plain(text: str) -> None:
    record(text)


@task
async def coroutine(text: str) -> None:
    await sync_to_async(record)(f"{text} atomic={await sync_to_async(lambda: connection.in_atomic_block)()}")


@task
@non_atomic
def outside() -> None:
    record(f"outside atomic={connection.in_atomic_block}")


@framework.task(queue_name=plain.queue_name, takes_context=True)
def flaky(context: Any) -> None:
    record(f"attempt {context.attempt}")
    plain.using(priority=-100).enqueue(f"after attempt {context.attempt}")
    if context.attempt == 1:
        raise OSError("down")
    if context.attempt == 2:
        # It breaks the transaction, which Django then rolls back without an error.
        with suppress(IntegrityError):
            Session.objects.create(session_key="no expiry date")


@task
def crash_after_commit() -> None:
    record("crash")
    transaction.on_commit(lambda: os._exit(3))


@task
def callback_fails() -> None:
    transaction.on_commit(lambda: 1 / 0)


def enqueue_all() -> None:
    connection.cursor().execute("CREATE TABLE done (text)")
    with suppress(KeyError), transaction.atomic():
        plain.enqueue("rolled back")
        raise KeyError
    with transaction.atomic():
        plain.enqueue("normal")
        plain.using(priority=1).enqueue(text="urgent")
        plain.using(run_after=timezone.now() + timedelta(hours=1)).enqueue("later")
        coroutine.enqueue("async")
        outside.enqueue()
        flaky.using(priority=-1).enqueue()
    TestCase().assertRaises(InvalidTask, plain.using(run_after=timezone.now() + timedelta(days=15)).enqueue, "")


class Isolated(TransactionTestCase):
    def test_tasks_stay_in_the_test_database(self) -> None:
        with suppress(KeyError), transaction.atomic():
            plain.enqueue("rolled back")
            raise KeyError
        result = plain.enqueue("from a test")
        self.assertEqual([(one.id, one.args) for one in plain.get_backend().results], [(result.id, ["from a test"])])
        self.assertRaisesRegex(CommandError, "test database", call_command, "highwater_worker", "--until-empty")

    test_the_next_test_starts_without_them = test_tasks_stay_in_the_test_database
