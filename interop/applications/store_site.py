"""A store under `protect --files`, its client, and the oracle for its restores."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count
from math import inf
from pathlib import Path

from bucket import Bucket
from machines import Processes, reserve_port
from programs import HERE, TIMEOUT_S, exchange, request, tool
from services import ACCESS_KEY, SECRET, wait_for

LINK_BYTES_PER_SECOND = 100e6 / 8
CLIENT_PAUSE_S = 0.1
EXIT_PARTLY = 6


@dataclass
class Write:
    """One whose response has passed the gate."""

    key: str
    sent_at: float
    # When a verdict that was requested after the response first said "protected".
    promised_at: float = inf
    # The verdicts right before the request and right after the response both said so.
    was_protected: bool = False


class Site:
    def __init__(self, store: str, options: argparse.Namespace, folder: Path, cleanup: ExitStack) -> None:
        self.options = options
        self.highwater: Path = options.built.resolve() / "highwater"
        self.driver = [sys.executable, str(HERE / "drivers/stores.py"), store]
        self.folder, self.disk, self.copy = folder, folder / "disk", folder / "restored"
        self.bucket = cleanup.enter_context(Bucket(folder / "bucket"))
        cleanup.callback(self.bucket.shutdown)
        environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder)}
        environment.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_ALLOW_HTTP="true")
        environment.update(AWS_ENDPOINT_URL=self.bucket.url, AWS_METADATA_ENDPOINT=self.bucket.url)
        self.machine = Processes(folder / "machine.log", environment)
        self.machine.log.touch()
        cleanup.callback(self.machine.kill)
        self.gate_port, self.own_port, self.health_port = (reserve_port() for _ in range(3))
        self.urls = (f"s3://stores/site-{number}" for number in count())
        self.url = next(self.urls)
        self.keys = (f"key-{number}" for number in count())
        self.writes: list[Write] = []
        # The running machine's writes that no verdict covers yet.
        self.unpromised: list[Write] = []
        self.client: Future[None] | None = None
        self.is_killed = False
        self.restores = self.whole_restores = 0
        self.disk.mkdir()
        tool(folder, *self.driver, self.disk, "create")

    def start(self, flags: list[str]) -> None:
        """Returns once the idle store is protected, so there is always a whole state."""
        self.is_killed = False
        self.unpromised.clear()
        flags = [*flags, f"--gate={self.gate_port}={self.own_port}", f"--metrics={self.health_port}"]
        command = [*self.driver, self.disk, self.own_port]
        self.machine.spawn(self.highwater, "protect", "--files", *flags, self.url, f"{self.disk}/", "--", *command)
        self.wait_for("the store", lambda: request(self.own_port, "PUT", "/idle") == "")
        self.require_promised("the new machine", set(request(self.gate_port, "GET", "/").split()))
        self.wait_for("the protection of the new machine", self.is_protected_after_dismissal)
        self.bucket.bytes_per_second = LINK_BYTES_PER_SECOND

    def is_protected_after_dismissal(self) -> bool:
        """A new machine reports the uploads that the last one has lost, until the operator accepts that."""
        command = [str(self.highwater), "db", "dismiss", str(self.disk)]
        subprocess.run(command, env=self.machine.environment, capture_output=True, timeout=TIMEOUT_S, check=False)
        return self.is_protected()

    def kill(self) -> None:
        self.require_running()
        self.is_killed = True
        self.machine.kill()
        self.bucket.disconnect()
        # Nothing writes until the next start has ended, so a limit would only lengthen the run.
        self.bucket.bytes_per_second = inf

    def require_running(self) -> None:
        if (status := self.machine.running[0].poll()) is not None:
            sys.exit(f"protect ended with {status}: {self.machine.log.read_text()[-500:]}")
        if self.client and self.client.done() and (error := self.client.exception()):
            sys.exit(f"a request failed: {error!r}")

    def wait_for(self, what: str, holds: Callable[[], object]) -> None:
        def holds_while_running() -> object:
            self.require_running()
            return holds()

        wait_for(what, holds_while_running, TIMEOUT_S)

    def events(self, name: str) -> int:
        return self.machine.log.read_text().count(f"store {name}\n")

    def is_protected(self) -> bool:
        """A verdict covers the responses before it, and none after it, because it can change at any time.

        One thread at a time writes and asks, so no response arrives during this request.
        """
        response, text = exchange(self.health_port, "GET", "/healthz", None, {})
        if response.status == 503 and text.startswith(b"not protected"):
            return False
        if (response.status, text) != (200, b"protected\n"):
            raise RuntimeError(f"/healthz: {response.status} {text!r}")
        while self.unpromised:
            self.unpromised.pop().promised_at = time.time()
        return True

    def write(self) -> None:
        was_protected = self.is_protected()
        write = Write(next(self.keys), time.time())
        request(self.own_port if self.options.without_gate else self.gate_port, "POST", f"/{write.key}")
        self.unpromised.append(write)
        write.was_protected = self.is_protected() and was_protected
        self.writes.append(write)

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Every request must succeed until the machine is killed, also while a file is pending."""
        stopped = threading.Event()

        def client() -> None:
            try:
                while not stopped.wait(CLIENT_PAUSE_S):
                    self.write()
            except (OSError, RuntimeError):
                if not self.is_killed:
                    raise

        request(self.own_port, "PUT", "/busy")
        with ThreadPoolExecutor(1) as pool:
            self.client = pool.submit(client)
            try:
                self.await_write()
                yield
            finally:
                stopped.set()
        self.client.result()

    def await_write(self) -> None:
        before = len(self.writes)
        self.wait_for("a response", lambda: len(self.writes) > before)

    def rest(self) -> None:
        request(self.own_port, "PUT", "/idle")
        self.wait_for("the protection of the idle store", self.is_protected)

    def run_restore(self, *flags: str) -> subprocess.CompletedProcess[str]:
        if self.copy.exists():
            shutil.rmtree(self.copy)
        command = [str(self.highwater), "db", "restore", "--json", *flags, self.url, f"{self.copy}/"]
        done = subprocess.run(command, env=self.machine.environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        with (self.folder / "restores.log").open("a") as log:
            print(*command, f"exited with {done.returncode}\n{done.stdout}{done.stderr}", file=log)
        return done

    def restore(self, *flags: str) -> bool:
        """Returns whether the state is whole. If it is not, the copy gets the last one that was."""
        done = self.run_restore(*flags)
        self.restores += 1
        if done.returncode not in (0, EXIT_PARTLY):
            sys.exit(f"the restore exited with {done.returncode}: {done.stderr}")
        files = json.loads(done.stdout)["files"]
        if bool(files["pending"] or files["incomplete"]) != (done.returncode == EXIT_PARTLY):
            sys.exit(f"the restore exited with {done.returncode}, but reports {files}")
        if done.returncode == 0:
            self.whole_restores += 1
            return True
        advice = re.search(r"highwater db .*--at[ =]['\"]?(\d[\dT:.-]+Z)", done.stderr)
        if files.get("whole_time_ms") is None or advice is None:
            sys.exit(f"the restore names no whole state, although there was one: {done.stderr}")
        whole = self.run_restore("--at", advice[1])
        if whole.returncode != 0:
            sys.exit(f"the restore of the last whole state exited with {whole.returncode}: {whole.stderr}")
        return False

    def check_copy(self, at: float = inf) -> set[str]:
        """Runs the store's own check, and returns its notes."""
        found = set(tool(self.folder, "timeout", str(TIMEOUT_S), *self.driver, self.copy, "check").split())
        self.require_promised("the restore", found, at)
        return found

    def promised(self, at: float = inf) -> list[str]:
        return [write.key for write in self.writes if write.promised_at < at]

    def require_promised(self, what: str, found: set[str], at: float = inf) -> None:
        if lost := [key for key in self.promised(at) if key not in found]:
            sys.exit(f'{what} lacks {len(lost)} writes that preceded the verdict "protected": {lost[:10]}')
