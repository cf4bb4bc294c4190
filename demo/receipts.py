"""Runs the worker of the `orders` app, and checks that orders and processed jobs match one to one."""

import json
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

QUEUE = "receipts"
DRAIN_TIMEOUT_S = 120

JOB_SETTINGS = f"""
INSTALLED_APPS += ['highwater_db.django', 'orders']
TASKS = {{'default': {{'BACKEND': 'highwater_db.django.tasks.OutboxBackend', 'QUEUES': [{QUEUE!r}]}}}}
"""


@dataclass
class Jobs:
    highwater: Path
    python: Path
    project: Path
    environment: dict[str, str]
    run: Callable[..., str]
    say: Callable[[str], None]

    def create_queue(self) -> None:
        """With a short lease, the job that dies with the machine returns soon."""
        self.queue("create", "--lease-seconds", "2")

    @contextmanager
    def worker(self, log: Path) -> Iterator[None]:
        """A worker on the application's machine, which is killed at the end of the block."""
        command = [str(self.python), "manage.py", "highwater_worker"]
        with log.open("w") as errors:
            process = subprocess.Popen(command, cwd=self.project, env=self.environment, stderr=errors)
        try:
            yield
            if process.poll() is not None:
                sys.exit(f"demo: the worker ended early:\n{log.read_text()}")
        finally:
            process.kill()
            process.wait()

    def drain(self, database: Path, expected: int) -> None:
        """The worker also sends the jobs that the lost machine left in the outbox."""
        environment = dict(self.environment, SHOP_DATABASE=str(database))
        deadline = time.monotonic() + DRAIN_TIMEOUT_S
        while time.monotonic() < deadline:
            self.run(self.python, "manage.py", "highwater_worker", "--until-empty", cwd=self.project, env=environment)
            stats = self.stats()
            if stats["sent"] >= expected and stats["ready"] + stats["leased"] + stats["delayed"] == 0:
                return
        sys.exit(f"demo: FAILED: the jobs of {expected} orders were not processed: {self.stats()}")

    def check(self, copy: Path, processed_before: int) -> None:
        """`copy` is a new restore of the database."""
        orders, receipts = order_numbers(copy)
        sent = self.stats()["sent"]
        counts = f"{len(orders)} orders, {sent} jobs in the queue, {len(receipts)} receipts"
        if not orders or receipts != orders or sent != len(orders):
            sys.exit(f"demo: FAILED: orders and jobs do not match: {counts}")
        self.say(f"orders and processed jobs match one to one: {counts}")
        self.say(f"  {processed_before} jobs ran on the lost machine, and {sent - processed_before} after the restore")

    def stats(self) -> dict[str, int]:
        return dict(json.loads(self.queue("show", "--json"))["stats"])

    def queue(self, verb: str, *options: str) -> str:
        return self.run(self.highwater, "queue", verb, QUEUE, *options, env=self.environment)


def order_numbers(copy: Path) -> tuple[list[int], list[int]]:
    """The numbers of the orders, and those that have a receipt."""
    with closing(sqlite3.connect(f"file:{copy}?mode=ro", uri=True)) as db:
        orders = [number for (number,) in db.execute("SELECT number FROM orders_order ORDER BY 1")]
        receipts = [number for (number,) in db.execute("SELECT order_number FROM orders_receipt ORDER BY 1")]
    return orders, receipts
