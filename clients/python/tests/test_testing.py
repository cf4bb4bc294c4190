import os
import subprocess
import sys
from unittest import mock

from fixture import SERVER, TOKEN, Case, eventually
from highwater_db import Queue
from highwater_db.testing import Server, wait_for_jobs

PYTEST_FILE = """
import pytest
from highwater_db.testing import wait_for_jobs

@pytest.mark.parametrize("body", ["first", "second"])
def test_each_has_its_own_server(highwater, body):
    emails, db = highwater.queue("emails"), highwater.open()
    with db:
        db.enqueue("emails", body)
    wait_for_jobs(db)
    assert [message.body for message in emails.browse()] == [body]
"""

DJANGO_SETTINGS = """
import os
OPTIONS = {"url": os.environ["HIGHWATER_URL"] + "/v1/stream/tests/real"}
DATABASES = {"default": {"ENGINE": "highwater_db.django", "NAME": "real.db", "OPTIONS": OPTIONS}}
TEST_RUNNER = "highwater_db.django.testing.Runner"
"""

DJANGO_TESTS = """
import pytest
from django.db import connection
from django.test import TestCase
from highwater_db import Queue
from highwater_db.django.testing import wait_for_jobs

emails = Queue("emails")

@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("body", ["first", "second"])
def test_committed(body):
    emails.create()
    connection.enqueue("emails", body)
    wait_for_jobs()
    assert [message.body for message in emails.browse()] == [body]

def test_rolled_back(db):
    connection.enqueue("emails", "never")

class InTransaction(TestCase):
    def test_rolled_back(self):
        connection.enqueue("emails", "never")

def test_without_a_database():
    emails.create()
    emails.send("direct")
"""


class Testing(Case):
    def python(self, *arguments):
        return subprocess.run([sys.executable, *arguments], cwd=self.folder, capture_output=True, text=True)

    def test_wait_returns_once_the_queue_has_every_message(self):
        server = self.enterContext(Server())
        emails, db = server.queue("emails"), server.open()
        wait_for_jobs(db)
        for count in range(1, 11):
            db.enqueue("emails", "receipt")
            with self.fails("outbox_unsent"):
                wait_for_jobs(db)
            db.commit()
            wait_for_jobs(db)
            self.assertEqual(emails.stats()["sent"], count)
        with db:
            db.enqueue("typo", "held")
        eventually(lambda: any(entry["last_error"] for entry in db.status()["outbox"]["queues"]))
        with self.fails("outbox_unsent") as raised:
            wait_for_jobs(db, timeout=0)
        self.assertRegex(str(raised.exception), "typo: the queue does not exist")

    def test_real_settings_are_hidden_and_restored(self):
        real = {"HIGHWATER_NODES": SERVER, "HIGHWATER_TOKEN_FILE": "missing", "HIGHWATER_CONFIG": "missing"}
        self.enterContext(mock.patch.dict(os.environ, real))
        before = dict(os.environ)
        with Server() as server, Queue("emails") as default:
            server.queue("emails").send("receipt")
            self.assertEqual(default.stats()["sent"], 1)
            self.assertNotIn("HIGHWATER_NODES", os.environ)
        self.assertEqual(dict(os.environ), before)
        self.assertFalse(server.directory.exists())

    def test_server_ends_when_the_tests_are_killed(self):
        start = "import os, highwater_db.testing as t; server = t.Server(); print(server.directory, flush=True)"
        directory = self.python("-c", f"{start}; os.kill(os.getpid(), 9)").stdout.strip()
        self.assertIn("highwater-test-", directory)
        eventually(lambda: not os.path.exists(directory))

    def test_missing_executable_is_named(self):
        with self.fails("server_not_started") as raised:
            Server("./missing")
        self.assertIn("./missing", str(raised.exception))

    def test_pytest_fixture(self):
        (self.folder / "test_shop.py").write_text(PYTEST_FILE)
        self.assertIn("2 passed", self.python("-m", "pytest", "-W", "error").stdout)

    def test_pytest_django_uses_the_runners_server(self):
        (self.folder / "shop_settings.py").write_text(DJANGO_SETTINGS)
        (self.folder / "test_shop.py").write_text(DJANGO_TESTS)
        result = self.python("-m", "pytest", "-W", "error", "--ds", "shop_settings")
        self.assertIn("5 passed in", result.stdout, result.stderr)
        self.assertFalse((self.folder / "real.db").exists())

    def test_client_from_before_the_server_uses_it_while_it_runs(self):
        early = Queue(self.name, token=TOKEN)
        explicit = Queue(self.name, SERVER, token=TOKEN)
        early.create()
        with Server() as server:
            queue = server.queue(self.name)
            early.send("from a test")
            self.assertEqual((queue.stats()["sent"], explicit.stats()["sent"]), (1, 0))
        self.assertEqual(early.stats()["sent"], 0)
