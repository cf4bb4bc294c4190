"""A rolling deploy: the application moves between machines while requests keep arriving."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

SERVICE = Path(__file__).with_name("service.py")
REQUESTS_PER_INSTANCE = 50
STOP_TIMEOUT_S = 90


class Instance:
    """One container: the application under `highwater db exec`."""

    def __init__(self, command: list[str], environment: dict[str, str]) -> None:
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        )

    def expect(self, word: str) -> None:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line.startswith(word):
            sys.exit(f"demo: FAILED: the application printed {line!r}, not {word!r}")

    def create_user(self, name: str) -> None:
        print(name, file=self.process.stdin, flush=True)
        self.expect("created")

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(STOP_TIMEOUT_S)


@dataclass
class RollingDeploy:
    """Acts as the orchestrator and the load balancer."""

    highwater: Path
    python: Path
    url: str
    environment: dict[str, str]
    say: Callable[[str], None]
    acknowledged: list[str] = field(default_factory=list)

    def run(self, databases: list[Path]) -> None:
        """Runs the application on each database file in turn. A file's directory stands for its machine."""
        with ThreadPoolExecutor(1) as pool, ExitStack() as running:
            active = self.start(databases[0], running)
            active.expect("ready")
            for database in databases[1:]:
                successor = self.start(database, running)
                ready = pool.submit(successor.expect, "ready")
                before = len(self.acknowledged)
                while not ready.done() or len(self.acknowledged) < before + REQUESTS_PER_INSTANCE:
                    self.request(active)
                ready.result()
                during_start = len(self.acknowledged) - before
                takeover_ms = self.request(successor) * 1000
                active.stop()
                active = successor
                self.say(
                    f"  moved to {database.parent.name}/: {during_start} commits while it started, "
                    f"and its first commit took {takeover_ms:.0f} ms"
                )
            for _ in range(REQUESTS_PER_INSTANCE):
                self.request(active)

    def start(self, database: Path, running: ExitStack) -> Instance:
        command = [self.highwater, "db", "exec", self.url, database, "--", self.python, SERVICE]
        instance = Instance([str(part) for part in command], dict(self.environment, SHOP_DATABASE=str(database)))
        running.callback(instance.stop)
        return instance

    def request(self, instance: Instance) -> float:
        """Returns the response time in seconds."""
        name = f"customer{len(self.acknowledged)}"
        started = time.monotonic()
        instance.create_user(name)
        self.acknowledged.append(name)
        return time.monotonic() - started
