"""The server that `cargo xtask packages` runs, and a folder and a stream for each test."""

import os
import signal
import subprocess
import tempfile
import time
import unittest
import uuid
from contextlib import contextmanager, suppress
from pathlib import Path

import highwater_db
from highwater_db._extension import call

PID = int(os.environ["TEST_SERVER_PID"])
SERVER, TOKEN = os.environ["HIGHWATER_URL"], os.environ["TEST_TOKEN"]


def highwater(*arguments):
    return subprocess.check_output(["highwater", *arguments], env={**os.environ, "HIGHWATER_TOKEN": TOKEN}, text=True)


def stopped():
    """Threads keep running for a moment after SIGSTOP was sent."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return all(") T " in stat.read_text() for stat in Path(f"/proc/{PID}/task").glob("*/stat"))


def eventually(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.01)


@contextmanager
def outage():
    os.kill(PID, signal.SIGSTOP)
    try:
        while not stopped():
            time.sleep(0.001)
        yield
    finally:
        os.kill(PID, signal.SIGCONT)


class Case(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="é ?#%'", ignore_cleanup_errors=True)))
        self.name = uuid.uuid4().hex
        self.url = f"{SERVER}/v1/stream/tests/{self.name}"

    def open(self, name="app.db", url=None, **options):
        db = highwater_db.open(url or self.url, path=self.folder / name, **{"token": TOKEN, **options})
        # Otherwise the process stays attached, and logs about the database during later tests.
        self.addCleanup(call, "SELECT highwater_detach(?)", db.path)
        self.addCleanup(db.close)
        return db

    @contextmanager
    def fails(self, code):
        with self.assertRaises((highwater_db.Error, highwater_db.QueueError)) as raised:
            yield raised
        self.assertEqual(raised.exception.code, code, raised.exception)
