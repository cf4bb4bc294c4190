"""A test runner whose databases replicate to a throwaway server, so that tests can send and run jobs."""

import contextlib
import time
from typing import Any

import httpx
from django.conf import settings
from django.db import connections
from django.test import TestCase, TransactionTestCase
from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases

from .. import testing
from .._errors import Error
from .._queue import Queue
from ._databases import hold, release
from .base import ON_TEST_SERVER, DatabaseWrapper

__all__ = ["Runner", "wait_for_jobs"]

_REAL_SERVER_OPTIONS = ("token", "token_file", "ca_file", "nodes")
_RESET_SECONDS = 10


class Runner(DiscoverRunner):
    """Set TEST_RUNNER to "highwater_db.django.testing.Runner"."""

    def __init__(self, *arguments: Any, parallel: int = 0, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._cleanup = contextlib.ExitStack()
        if parallel > 1:
            self.log("--parallel is ignored, because the tests share the queues of one server.")

    def setup_databases(self, **options: Any) -> Any:
        self._start_server()
        return super().setup_databases(**options)

    def _start_server(self) -> None:
        self.server = self._cleanup.enter_context(testing.Server())
        for connection in _replicated():
            self._redirect(connection)
        for backend in getattr(settings, "TASKS", {}).values():
            if backend["BACKEND"] == "highwater_db.django.tasks.OutboxBackend":
                for queue in backend.get("QUEUES") or ["default"]:
                    self.server.queue(queue)

    def _redirect(self, connection: DatabaseWrapper) -> None:
        connection.close()
        database = connection.settings_dict
        release(database)
        self._cleanup.callback(database.update, dict(database))
        self._cleanup.callback(database.clear)
        self._cleanup.callback(release, database)
        self._cleanup.callback(connection.close)
        name = database["TEST"]["MIRROR"] or connection.alias
        options = {key: value for key, value in database["OPTIONS"].items() if key not in _REAL_SERVER_OPTIONS}
        # The name changes with the URL, so that the real file is never bound to the test server.
        database["NAME"] = str(self.server.directory / f"{name}.db")
        database["TEST"] = {**database["TEST"], "NAME": database["NAME"]}
        database["OPTIONS"] = {**options, "url": self.server.stream_url(name)}
        database[ON_TEST_SERVER] = True

    def run_suite(self, suite: Any, **options: Any) -> Any:
        for test in iter_test_cases(suite):
            # A `TestCase` never commits.
            if isinstance(test, TransactionTestCase) and not isinstance(test, TestCase):
                test.addCleanup(self._discard_jobs)
        return super().run_suite(suite, **options)

    def _discard_jobs(self, from_outboxes: bool = True) -> None:
        deadline = time.monotonic() + _RESET_SECONDS
        for connection in _replicated() if from_outboxes else []:
            db = hold(connection.settings_dict)
            # A message in flight would arrive after the purge.
            while None in testing._unsent(db).values() and time.monotonic() < deadline:
                time.sleep(testing._POLL_SECONDS)
            if db.execute(testing._HAS_OUTBOX).fetchall():
                with db:
                    db.execute("DELETE FROM highwater_outbox")
        listing = httpx.get(f"{self.server.url}/v1/queues?limit=1000", trust_env=False).raise_for_status()
        for description in listing.json()["queues"]:
            with Queue(description["name"], self.server.url) as queue:
                queue.purge(clear_dedup=True)

    def teardown_databases(self, old_config: Any, **options: Any) -> None:
        with self._cleanup:
            # The replicated files are deleted with the server's directory.
            others = [entry for entry in old_config if not isinstance(entry[0], DatabaseWrapper)]
            super().teardown_databases(others, **options)


def wait_for_jobs(timeout: float = 10) -> None:
    """Waits until the committed tasks and messages of every database are in their queues."""
    for connection in _replicated():
        if not connection.settings_dict.get(ON_TEST_SERVER):
            raise Error('outbox_unsent: set TEST_RUNNER = "highwater_db.django.testing.Runner" to send jobs in tests')
        if connection.in_atomic_block:
            raise Error("outbox_unsent: a transaction is open. A TestCase never commits; use TransactionTestCase")
        testing.wait_for_jobs(hold(connection.settings_dict), timeout)


def _replicated() -> list[DatabaseWrapper]:
    return [connection for connection in connections.all() if isinstance(connection, DatabaseWrapper)]
