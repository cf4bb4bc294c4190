"""Tests that test_django.py runs with Highwater's test runner."""

from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse
from django.test import TestCase, TransactionTestCase
from highwater_db import Error, Queue
from highwater_db.django import SyncedMiddleware
from highwater_db.django.tasks import framework
from highwater_db.django.testing import wait_for_jobs


@framework.task
def create_team(name):
    Group.objects.create(name=name)


class Committing(TransactionTestCase):
    databases = {"default", "mirror"}

    def test_tasks_are_sent_and_run(self):
        create_team.enqueue("first")
        wait_for_jobs()
        self.assertEqual(Queue("default").stats()["ready"], 1)
        call_command("highwater_worker", "--until-empty")
        self.assertEqual(Group.objects.using("mirror").get().name, "first")
        create_team.enqueue("left over")
        connection.enqueue("typo", "held")

    test_the_next_test_starts_without_jobs = test_tasks_are_sent_and_run


class RollingBack(TestCase):
    def test_tasks_are_listed_and_not_sent(self):
        self.assertEqual(create_team.get_backend().results, [])
        create_team.enqueue("never")
        self.assertEqual([result.args for result in create_team.get_backend().results], [["never"]])
        self.assertRaisesRegex(Error, "TransactionTestCase", wait_for_jobs)
        self.assertEqual(SyncedMiddleware(lambda _: HttpResponse())(None).status_code, 200)
