"""Runs Django on three machines behind a load balancer, and kills, pauses and disconnects the writer.

It fails on a lost order, a lost or repeated job, a stale read within a session, or a machine that does not recover.
Its only repair is to undo the fault. It needs a Python with Django, django-tasks and gunicorn.
"""

import argparse
import itertools
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NoReturn

from machines import STREAM, Machine, Processes, balancer_command, reserve_port
from receipts import QUEUE, order_numbers

FAULTS = ("kill", "pause", "disconnect")
ACTIVITIES = ("orders", "a migration", "a snapshot")
SESSIONS = 3
TIMEOUT_S = 120


def say(text: str) -> None:
    print(f"failover: {text}", flush=True)


def fail(text: str) -> NoReturn:
    sys.exit(f"failover: FAILED: {text}")


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            fail(f"waited {TIMEOUT_S} s for {what}")
        time.sleep(0.1)


class Browser:
    def __init__(self, port: int) -> None:
        self.port = port
        self.cookie = ""

    def request(self, method: str, path: str) -> tuple[int, str]:
        """The status is 0 without a response."""
        try:
            with closing(HTTPConnection("127.0.0.1", self.port, timeout=90)) as connection:
                connection.request(method, path, headers={"Cookie": self.cookie})
                response = connection.getresponse()
                self.cookie = response.getheader("Set-Cookie", self.cookie).split(";")[0]
                return response.status, response.read().decode()
        except (OSError, HTTPException):
            return 0, ""


class Customers:
    """Each places an order and reads it back, for the time of a `with` block."""

    def __init__(self, port: int) -> None:
        self.port = port
        # The number of each order, and the machine that took it.
        self.confirmed: list[tuple[int, str]] = []
        self.unconfirmed: list[int] = []
        self.readers: list[str] = []
        self.stale: list[tuple[int, str]] = []
        self._numbers = itertools.count(1)
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._shop) for _ in range(SESSIONS)]

    def __enter__(self) -> "Customers":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _shop(self) -> None:
        browser = Browser(self.port)
        while not self._stop.wait(random.uniform(0, 0.3)):
            number = next(self._numbers)
            method, path = ("POST", "/orders") if number % 5 else ("GET", "/accounts/confirm")
            status, machine = browser.request(method, f"{path}/{number}")
            if status != 200:
                self.unconfirmed.append(number)
                continue
            self.confirmed.append((number, machine))
            status, machine = browser.request("GET", f"/orders/{number}")
            if status == 200:
                self.readers.append(machine)
            elif status == 404:
                self.stale.append((number, machine))

    def wait_for_order(self, on: Machine) -> None:
        before = len(self.confirmed)
        wait_for(f"an order on {on.name}", lambda: any(name == on.name for _, name in self.confirmed[before:]))


def counts(machine: Machine) -> list[int]:
    """Its orders and receipts. Empty unless it is current."""
    status, body = Browser(machine.port).request("GET", "/healthz")
    return [int(count) for count in body.split()] if status == 200 else []


def begin_activity(activity: str, number: int, writer: Machine) -> bool:
    """Returns a moment later, with whether it is still running."""
    if activity == "a migration":
        thread = threading.Thread(target=Browser(writer.port).request, args=["POST", f"/migrate/{number}"], daemon=True)
        thread.start()
        thread.join(random.uniform(0.01, 0.1))
        return thread.is_alive()
    if activity == "a snapshot":
        process = writer.snapshot()
        time.sleep(random.uniform(0.01, 0.1))
        return process.poll() is None
    return True


def disturb(number: int, customers: Customers, machines: list[Machine]) -> str:
    """Causes one fault and undoes it. Returns what the writer was busy with."""
    writer, backup, _ = machines
    fault = FAULTS[number % len(FAULTS)]
    activity = ACTIVITIES[number // len(FAULTS) % len(ACTIVITIES)]
    if not begin_activity(activity, number, writer):
        activity = "orders"
    started = time.monotonic()
    if fault == "kill":
        writer.kill()
    elif fault == "pause":
        writer.send(signal.SIGSTOP)
    else:
        writer.link.up.clear()
    customers.wait_for_order(backup)
    say(f"  {number + 1}. {fault} during {activity}: the backup took an order after {time.monotonic() - started:.1f} s")
    if fault == "kill":
        writer.boot()
    elif fault == "pause":
        writer.send(signal.SIGCONT)
    else:
        writer.link.up.set()
    customers.wait_for_order(writer)
    wait_for("every machine to be current", lambda: all(map(counts, machines)))
    return activity


def check(customers: Customers, machines: list[Machine], copy: Path) -> None:
    orders, receipts = order_numbers(copy)
    if lost := {number for number, _ in customers.confirmed} - set(orders):
        fail(f"confirmed orders are lost: {sorted(lost)}")
    if receipts != orders:
        fail(f"{len(orders)} orders and {len(receipts)} receipts do not match")
    if customers.stale:
        fail(f"sessions did not see their orders: {customers.stale}")
    wait_for("the machines to agree", lambda: all(counts(machine) == [len(orders)] * 2 for machine in machines))
    restarts = sum(machine.restarts() for machine in machines)
    say(f"all {len(customers.confirmed)} confirmed orders are there, each with one receipt")
    say(f"  no stale read in {len(customers.readers)}, by machine: {dict(Counter(customers.readers))}")
    say(f"  {len(customers.unconfirmed)} orders got an error, and `db exec` restarted {restarts} processes")


class Site:
    """The server, three machines and their load balancer. `hurried` shortens the manual's timeouts."""

    def __init__(self, built: Path, balancer: str, folder: Path, cleanup: ExitStack, hurried: bool) -> None:
        self._program = built / "highwater"
        self._folder = folder
        server_port = reserve_port()
        self._address = f"127.0.0.1:{server_port}"
        self.server = Processes(folder / "server.log", {})
        self._services = Processes(folder / "log", {"HIGHWATER_URL": f"http://{self._address}"})
        cleanup.callback(self.server.kill)
        cleanup.callback(self._services.kill)
        self.start_server()
        self.highwater("queue", "create", QUEUE, "--lease-seconds", 2 if hurried else 10)
        roles = {"one": "failover", "two": "failover", "three": "replica"}
        self.machines = [Machine(folder / name, role, built, server_port) for name, role in roles.items()]
        for machine in self.machines:
            cleanup.callback(machine.kill)
            if hurried:
                machine.environment["SHOP_SYNCED_TIMEOUT"] = "4"
        if self.machines[0].run_module("django", "migrate", "--run-syncdb").wait() != 0:
            fail(self.machines[0].log.read_text())
        for machine in self.machines:
            machine.boot()
        wait_for("the machines to start", lambda: all(map(counts, self.machines)))
        self.port = reserve_port()
        self._services.spawn(*balancer_command(balancer, folder, self.port, self.machines, hurried))
        wait_for("the balancer", lambda: Browser(self.port).request("GET", "/readable")[0] == 200)

    def highwater(self, *arguments: object) -> None:
        if self._services.spawn(self._program, *arguments).wait() != 0:
            fail(self._services.log.read_text())

    def start_server(self) -> None:
        self.server.spawn(self._program, "serve", "--data", self._folder / "server", "--listen", self._address)
        self.highwater("health", "--wait", TIMEOUT_S)

    def check(self, customers: Customers) -> None:
        wait_for("a receipt for each order", lambda: len(set(counts(self.machines[2]))) == 1)
        self.highwater("db", "restore", "--detached", f"http://{self._address}{STREAM}", self._folder / "check.db")
        check(customers, self.machines, self._folder / "check.db")


def run(built: Path, balancer: str, faults: int, folder: Path, cleanup: ExitStack) -> None:
    site = Site(built, balancer, folder, cleanup, hurried=True)
    machines = site.machines
    with Customers(site.port) as customers:
        wait_for("a read on each machine", lambda: len(set(customers.readers)) == len(machines))
        activities = Counter(disturb(number, customers, machines) for number in range(faults))
    say(f"faults during: {dict(activities)}")
    site.check(customers)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of highwater and the extension")
    parser.add_argument("--balancer", choices=["nginx", "haproxy"], default="nginx")
    parser.add_argument("--faults", type=int, default=100)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: fail("terminated"))
    folder = Path(tempfile.mkdtemp(prefix="highwater-failover-"))
    say(f"Django on three machines behind {options.balancer}; a failure leaves the logs in {folder}")
    with ExitStack() as cleanup:
        run(options.built.resolve(), options.balancer, options.faults, folder, cleanup)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
