"""Counts the requests that fail while a Django application changes its writer or loses its server.

Three machines with busy workers run behind the manual's load balancer configurations, with their timeouts unchanged.
It exits with an error if an event misses its target. It needs a Python with Django, django-tasks and gunicorn.
"""

import argparse
import itertools
import shutil
import signal
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from failover import Browser, Customers, Site, counts, fail, say, wait_for
from machines import Machine

# Jobs that are always waiting.
BACKLOG = 200
# Customers give up instead of joining a longer queue. It is ten seconds of orders.
ORDERS_IN_FLIGHT_MAX = 200
READS_PER_SECOND = 5
JOBS_RESUME_SECONDS_MAX = 15
EVENTS = ("switch", "sigterm", "outage", "kill", "long-outage")


@dataclass
class Request:
    is_read: bool
    status: int
    began: float
    ended: float


class Traffic(Customers):
    """Orders arrive at a fixed rate, however long earlier ones take. Each is read back, and others only browse."""

    def __init__(self, port: int, rate: float) -> None:
        super().__init__(port)
        self.rate = rate
        self.requests: list[Request] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        self.requests = []
        self._stop.clear()
        loads = [(self.order, self.rate), (self._browse, READS_PER_SECOND)]
        self._threads = [threading.Thread(target=self._arrive, args=load) for load in loads]
        with self:
            time.sleep(1)
            yield
            time.sleep(1)

    def _arrive(self, visit: Callable[[], None], rate: float) -> None:
        visits: list[threading.Thread] = []
        for due in itertools.count(time.monotonic(), 1 / rate):
            if self._stop.wait(max(0, due - time.monotonic())):
                break
            visits = [thread for thread in visits if thread.is_alive()]
            if len(visits) < ORDERS_IN_FLIGHT_MAX:
                visits.append(threading.Thread(target=visit))
                visits[-1].start()
            else:
                self.requests.append(Request(visit == self._browse, 0, due, due))
        for thread in visits:
            thread.join()

    def _request(self, browser: Browser, method: str, path: str, is_read: bool) -> tuple[int, str]:
        began = time.monotonic()
        status, body = browser.request(method, path)
        self.requests.append(Request(is_read, status, began, time.monotonic()))
        return status, body

    def next_number(self) -> int:
        return next(self._numbers)

    def _browse(self) -> None:
        self._request(Browser(self.port), "GET", "/readable", is_read=True)

    def order(self, port: int | None = None) -> None:
        browser = Browser(port or self.port)
        number = self.next_number()
        method, path = ("POST", "/orders") if number % 5 else ("GET", "/accounts/confirm")
        status, machine = self._request(browser, method, f"{path}/{number}", is_read=False)
        if status != 200:
            self.unconfirmed.append(number)
            return
        self.confirmed.append((number, machine))
        browser.port = self.port
        status, machine = self._request(browser, "GET", f"/orders/{number}", is_read=True)
        if status == 200:
            self.readers.append(machine)
        elif status == 404:
            self.stale.append((number, machine))


class Run:
    def __init__(self, site: Site, options: argparse.Namespace) -> None:
        self.site = site
        self.options = options
        self.first, self.second, self.replica = site.machines
        self.traffic = Traffic(site.port, options.rate)
        self.missed: list[str] = []
        self._restarts = 0

    def report(self, event: str, may_fail: Callable[[Request], bool] = lambda _: False) -> None:
        requests = self.traffic.requests
        failed = [request for request in requests if request.status != 200]
        excess = [request for request in failed if not may_fail(request)]
        restarts = sum(machine.restarts() for machine in self.site.machines) - self._restarts
        self._restarts += restarts
        kinds = dict(Counter(f"{'read' if request.is_read else 'write'} {request.status}" for request in failed))
        slowest = max(request.ended - request.began for request in requests if request.status == 200)
        say(f"{event}: {len(failed)} of {len(requests)} requests failed {kinds}, {len(excess)} beyond the target")
        say(f"  {restarts} restarts; the slowest success took {slowest:.1f} s")
        if excess or restarts:
            self.missed.append(event)

    def settle(self) -> None:
        wait_for("every machine to be current", lambda: all(map(counts, self.site.machines)))

    def switch(self) -> None:
        """The balancer keeps sending orders to the first machine, so each switch is followed by one back."""
        with self.traffic.running():
            for number in range(self.options.switches // 2):
                if number % 2:
                    self.traffic.order(self.second.port)
                elif not self.second.promote():
                    fail(self.second.log.read_text())
                self._await_new_order(self.first)
        self.report(f"{self.options.switches} switches, by promotion, a write on the standby and fail-back")

    def _await_new_order(self, on: Machine) -> None:
        """An order that began earlier may have committed before the last switch."""
        newest = self.traffic.next_number()
        confirmed = self.traffic.confirmed
        wait_for(f"an order on {on.name}", lambda: any(n > newest and name == on.name for n, name in confirmed[-50:]))

    def _lose_writer(self, event: str, end: Callable[[], None]) -> None:
        with self.traffic.running():
            end()
            ended = time.monotonic()
            self._await_new_order(self.second)
        # The balancer responds with 502 for a connection that the application's server dropped.
        self.report(event, lambda request: request.status == 502 and request.began < ended)
        self._fail_back()

    def _fail_back(self) -> None:
        with self.traffic.running():
            self.first.boot()
            self._await_new_order(self.first)
        self.report("  the first machine returns")

    def sigterm(self) -> None:
        self._lose_writer("the writer gets SIGTERM", self.first.terminate)

    def kill(self) -> None:
        self._lose_writer("the writer is killed", self.first.kill)
        self.first.kill()
        killed = time.monotonic()
        # The last commits of the first machine arrive within this time.
        time.sleep(1)
        before = self._position()
        wait_for("jobs to resume", lambda: self._position() != before)
        seconds = time.monotonic() - killed
        say(f"the writer is killed without traffic: jobs resumed after {seconds:.1f} s")
        if seconds > JOBS_RESUME_SECONDS_MAX:
            self.missed.append("jobs resume")
        self._fail_back()

    def _position(self) -> str:
        status, position = Browser(self.replica.port).request("GET", "/readable")
        return position if status == 200 else fail(f"the replica responds with {status}")

    def _stop_server(self, seconds: float) -> None:
        with self.traffic.running():
            self.site.server.kill()
            time.sleep(seconds)
            self.site.start_server()
            self._await_new_order(self.first)

    def outage(self) -> None:
        self._stop_server(5)
        self.report("the server is down for 5 s")

    def long_outage(self) -> None:
        self._stop_server(self.options.outage)
        self.report(f"the server is down for {self.options.outage} s", lambda request: not request.is_read)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, required=True, help="the directory of highwater and the extension")
    parser.add_argument("--balancer", choices=["nginx", "haproxy"], action="append", help="default: both")
    parser.add_argument("--event", choices=EVENTS, action="append", help="default: all")
    parser.add_argument("--switches", type=int, default=100)
    parser.add_argument("--rate", type=float, default=20, help="orders a second")
    parser.add_argument("--outage", type=int, default=60, help="the seconds of the long outage")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: fail("terminated"))
    missed = []
    for balancer in options.balancer or ["nginx", "haproxy"]:
        folder = Path(tempfile.mkdtemp(prefix="highwater-switch-"))
        say(f"{options.rate:g} orders a second behind {balancer}; a failure leaves the logs in {folder}")
        with ExitStack() as cleanup:
            site = Site(options.binaries.resolve(), balancer, folder, cleanup, hurried=False)
            if Browser(site.port).request("POST", f"/backlog/{BACKLOG}")[0] != 200:
                fail("cannot enqueue the backlog")
            run = Run(site, options)
            for event in options.event or EVENTS:
                getattr(run, event.replace("-", "_"))()
                run.settle()
            site.check(run.traffic)
        missed += [f"{balancer}: {event.strip()}" for event in run.missed]
        if not run.missed:
            shutil.rmtree(folder)
    if missed:
        fail(f"targets missed: {missed}")


if __name__ == "__main__":
    main()
