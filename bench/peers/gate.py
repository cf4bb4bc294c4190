"""Measures the gate under many connections, beside HAProxy as a TCP proxy and beside the application alone.

Usage: gate.py DIRECTORY [ROW...], where DIRECTORY holds release builds of highwater and highwater-bench.
Needs `wrk` and `haproxy`. Sides alternate for RUNS (3) runs of SECONDS_PER_RUN (4), rounded to whole seconds.
"""

import os
import re
import resource
import shutil
import signal
import socket
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

from capture import HIGHWATER, SECONDS, alternate, create, ratios
from databases import BUILT

# The module `capture` has put this one on the path.
from services import free_ports, get, run, running, wait_for

WHOLE_SECONDS = max(1, round(SECONDS))
IDLE_CONNECTIONS_MAX = 50_000
# Descriptors that a proxy needs apart from its connections.
SPARE_DESCRIPTORS = 400
STEADY_WRITES_PER_SECOND = 100
HAPROXY = """
global
    maxconn {connections}
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen app
    bind 127.0.0.1:{port}
    server app 127.0.0.1:{target}
"""


@dataclass
class Site:
    """The application, and what is in front of it."""

    port: int
    # Of the gate or HAProxy.
    pid: int
    stream: str
    folder: Path

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}{path}"

    def mebibytes(self, field: str) -> float:
        return int(Path(f"/proc/{self.pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


@dataclass
class Load:
    responses: int
    per_second: float
    median_ms: float


def connections_max() -> int:
    """What the limit on descriptors and the range of local ports allow."""
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    return min(IDLE_CONNECTIONS_MAX, (descriptors - SPARE_DESCRIPTORS) // 2, last - first - SPARE_DESCRIPTORS)


@contextmanager
def start(side: str) -> Iterator[Site]:
    """The side is `gate`, `haproxy`, `stock`, or `ungated`, which is protected without a gate."""
    with tempfile.TemporaryDirectory() as name, ExitStack() as processes:
        folder = Path(name)
        server_port, own_port, proxy_port = free_ports(3)
        file, server = folder / "app.db", f"http://127.0.0.1:{server_port}"
        site = Site(proxy_port if side in ("gate", "haproxy") else own_port, 0, f"{server}/v1/stream/bench/app", folder)
        create(file, 0)

        def spawn(*command: str | Path) -> int:
            return processes.enter_context(running(folder / "log", *command)).pid

        if side in ("gate", "ungated"):
            spawn(HIGHWATER, "serve", "--data", folder / "server", "--listen", f"127.0.0.1:{server_port}")
            run(HIGHWATER, "health", "--wait=60", f"--url={server}")
            gate = [f"--gate={proxy_port}={own_port}", f"--gate-connections={connections_max()}"]
            site.pid = spawn(HIGHWATER, "protect", *(gate if side == "gate" else []), site.stream, file)
            wait_for("the start", lambda: "highwater: capturing" in (folder / "log").read_text())
        if side == "haproxy":
            settings = HAPROXY.format(connections=connections_max(), port=proxy_port, target=own_port)
            (folder / "haproxy.cfg").write_text(settings)
            site.pid = spawn("haproxy", "-db", "-f", folder / "haproxy.cfg")
        spawn(BUILT / "highwater-bench", "web-child", file, f"127.0.0.1:{own_port}")
        wait_for("the application", lambda: get(f"http://127.0.0.1:{own_port}/read"))
        wait_for("a response", lambda: get(site.url("/read")))
        os.sync()
        yield site


def load(site: Site, path: str, connections: int, *flags: str) -> Load:
    output = run("wrk", "-t1", f"-c{connections}", f"-d{WHOLE_SECONDS}s", "--latency", *flags, site.url(path))
    found = re.search(r"50%\s+([\d.]+)(us|ms|s).*?(\d+) requests in.*Requests/sec:\s+([\d.]+)", output, re.DOTALL)
    if not found or "Non-2xx" in output or "Socket errors" in output:
        sys.exit(f"requests have failed:\n{output}\n{(site.folder / 'log').read_text()}")
    return Load(int(found[3]), float(found[4]), float(found[1]) * {"us": 1e-3, "ms": 1, "s": 1e3}[found[2]])


def rates(loads: dict[str, list[Load]], base: str) -> str:
    per_second = {side: median(one.per_second for one in runs) for side, runs in loads.items()}
    latency = {side: median(one.median_ms for one in runs) for side, runs in loads.items()}
    return f"{ratios(per_second, '{:,.0f}/s', base)}; median {ratios(latency, '{:.3f} ms', base)}"


def reads() -> Iterator[str]:
    with start("gate") as gate, start("haproxy") as haproxy:
        sites = {"gate": gate, "haproxy": haproxy}

        def compare(connections: int, *flags: str) -> str:
            return rates(alternate(lambda side: load(sites[side], "/read", connections, *flags), *sites), "haproxy")

        for connections in (1, 64, 900):
            yield f"{connections} at once: {compare(connections)}"
        yield f"a new connection for each: {compare(64, '-H', 'Connection: close')}"
        peaks = {side: site.mebibytes("VmHWM") for side, site in sites.items()}
        yield f"peak memory: {ratios(peaks, '{:.0f} MiB', 'haproxy')}"


def idle() -> Iterator[str]:
    count = connections_max() - 1

    def measure(side: str) -> tuple[float, float]:
        with start(side) as site, ExitStack() as clients:
            before = site.mebibytes("VmRSS")
            for _ in range(count):
                client = clients.enter_context(socket.create_connection(("127.0.0.1", site.port), timeout=30))
                client.sendall(b"GET /read HTTP/1.1\r\nHost: app\r\n\r\n")
                if not client.recv(1000).endswith(b"ok"):
                    sys.exit(f"{side} has dropped a connection")
            return before, site.mebibytes("VmRSS")

    memory = {side: measure(side) for side in ("gate", "haproxy")}
    totals = {side: after for side, (_, after) in memory.items()}
    each = {side: (after - before) * 2**20 / count for side, (before, after) in memory.items()}
    yield f"{count} connections: {ratios(totals, '{:.0f} MiB', 'haproxy')}"
    yield f"each: {ratios(each, '{:,.0f} B', 'haproxy')}"


def check_restore(site: Site, confirmed: int) -> None:
    """Kills capture, and checks that the stream has a row for each response."""
    os.kill(site.pid, signal.SIGKILL)
    run(HIGHWATER, "db", "restore", "--detached", site.stream, site.folder / "copy.db")
    with closing(sqlite3.connect(site.folder / "copy.db")) as db:
        if (found := db.execute("SELECT count(*) FROM t WHERE n >= 0").fetchone()[0]) < confirmed:
            sys.exit(f"the gate has confirmed {confirmed} writes, and a restore has {found}")


def writes() -> Iterator[str]:
    def compare(writers: int) -> str:
        def measure(side: str) -> Load:
            with start(side) as site:
                result = load(site, "/write", writers)
                if side == "gate":
                    check_restore(site, result.responses)
                return result

        return rates(alternate(measure, "gate", "ungated", "haproxy", "stock"), "ungated")

    for writers in (1, 64):
        yield f"{writers} at once: {compare(writers)}"


def write_steadily(site: Site) -> None:
    started = time.monotonic()
    with closing(HTTPConnection("127.0.0.1", site.port, timeout=30)) as client:
        for number in range(WHOLE_SECONDS * STEADY_WRITES_PER_SECOND):
            time.sleep(max(0, started + number / STEADY_WRITES_PER_SECOND - time.monotonic()))
            client.request("GET", "/write")
            if (text := client.getresponse().read()) != b"ok":
                raise RuntimeError(text)


def mixed() -> Iterator[str]:
    def measure(side: str) -> Load:
        with start(side) as site, ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write_steadily, site)
            result = load(site, "/read", 64)
            writer.result()
            return result

    loads = alternate(measure, "gate", "haproxy")
    yield f"64 readers beside {STEADY_WRITES_PER_SECOND} writes a second: {rates(loads, 'haproxy')}"


ROWS: dict[str, tuple[Callable[[], Iterator[str]], str]] = {
    "reads": (reads, "HAProxy's rate, in 40 MiB"),
    "idle": (idle, "50,000 connections in 200 MB"),
    "writes": (writes, "0.8 of the ungated rate with 64 writers"),
    "mixed": (mixed, "none"),
}

if __name__ == "__main__":
    if not set(sys.argv[2:]) <= set(ROWS):
        sys.exit(f"the rows are {', '.join(ROWS)}")
    if missing := [name for name in ("wrk", "haproxy") if not shutil.which(name)]:
        sys.exit(f"not on PATH: {', '.join(missing)}. Debian has packages of those names")
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    print(run("haproxy", "-v").splitlines()[0])
    for row in sys.argv[2:] or ROWS:
        lines, target = ROWS[row]
        print(f"{row} (target: {target})", flush=True)
        for line in lines():
            print(f"  {line}", flush=True)
