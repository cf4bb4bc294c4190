"""Measures capture in WAL and rollback mode, beside stock SQLite and another build.

Usage: BASELINE=OTHER journals.py DIRECTORY [ROW...], where both directories hold release builds of highwater.
The settings are those of capture.py. Sides alternate, and a restore checks each run of this build.
"""

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import product
from statistics import median

from capture import (
    DATABASES,
    RUNS,
    SECONDS,
    Site,
    alternate,
    megabytes_of,
    post,
    ratios,
    restore,
    share_of_core,
    start,
)
from databases import INSERT
from services import get

SIDES = ["stock", "baseline", "capture"]
COUNT = "SELECT count(*) FROM t WHERE n >= 0"
BUSY_COMMITS_PER_SECOND = 3000
PAUSE_S = 0.2
# The side that starts last must also have put its databases to sleep.
SETTLE_S = 45


def comparisons(site: Site) -> int:
    metrics = get(f"http://127.0.0.1:{site.metrics_port}/metrics")
    return int(metrics.split("\nhighwater_capture_full_comparisons_total ")[1].split()[0])


def commit_for(site: Site, seconds: float, interval_s: float = 0) -> int:
    commits, started = 0, time.monotonic()
    with closing(site.connect()) as db:
        while (elapsed := time.monotonic() - started) < seconds:
            if elapsed < commits * interval_s:
                time.sleep(interval_s)
                continue
            db.execute(INSERT, [commits])
            commits += 1
    return commits


def commit_rate() -> None:
    def measure(mode: str, synchronous: str, side: str) -> float:
        with start(side, synchronous, journal_mode=mode) as site:
            commits = commit_for(site, SECONDS)
            if side == "capture":
                restore(site, COUNT, commits)
        return commits / SECONDS

    for mode, synchronous in [("WAL", "NORMAL"), ("WAL", "FULL"), ("DELETE", "FULL")]:
        rates = {side: median(runs) for side, runs in alternate(partial(measure, mode, synchronous), *SIDES).items()}
        print(f"  {mode}, synchronous={synchronous}: {ratios(rates, '{:,.0f}/s', 'stock')}")


def request_for(site: Site, path: str, seconds: float, pause_s: float = 0) -> list[float]:
    """The milliseconds of each request."""
    with site.client() as client:
        times, end = [], time.monotonic() + seconds
        while (started := time.monotonic()) < end:
            post(client, path)
            times.append((time.monotonic() - started) * 1000)
            if pause_s:
                time.sleep(pause_s)
    return times


def gated_write() -> None:
    for megabytes, mode in product([10, 1000], ["WAL", "DELETE"]):
        with ExitStack() as stack:
            sites = {side: stack.enter_context(start(side, "FULL", megabytes, journal_mode=mode)) for side in SIDES}
            times: dict[str, list[float]] = {side: [] for side in SIDES}
            for side in SIDES * RUNS * 4:
                times[side] += request_for(sites[side], "/write", SECONDS / 8)
            writes = len(times["capture"])
            print(f"  {mode}, {megabytes} MB: {comparisons(sites['capture'])} full comparisons in {writes} writes")
            restore(sites["capture"], COUNT, writes)
        for name, share in [("median", 0.5), ("99th percentile", 0.99)]:
            figures = {side: sorted(each)[int(len(each) * share)] for side, each in times.items()}
            print(f"    {name}: {ratios(figures, '{:.2f} ms', 'baseline')}")


def starved() -> None:
    """Capture is paused for a fifth of each second."""
    longest, seconds = {}, RUNS * SECONDS
    for side in SIDES[1:]:
        with start(side, megabytes=1000) as site, ThreadPoolExecutor() as pool:
            commits = pool.submit(commit_for, site, seconds, 1 / BUSY_COMMITS_PER_SECOND)
            times = pool.submit(request_for, site, "/read", seconds, 0.01)
            while not commits.done():
                time.sleep(1 - PAUSE_S)
                os.kill(site.pid, signal.SIGSTOP)
                time.sleep(PAUSE_S)
                os.kill(site.pid, signal.SIGCONT)
            longest[side] = max(times.result())
            if side == "capture":
                print(f"  {comparisons(site)} full comparisons in {commits.result()} commits")
                restore(site, COUNT, commits.result())
    print(f"  longest response: {ratios(longest, '{:.0f} ms', 'baseline')}")


def idle() -> None:
    for databases in [1, DATABASES]:
        with ExitStack() as stack, ThreadPoolExecutor() as pool:
            sites = {side: stack.enter_context(start(side, databases=databases)) for side in SIDES[1:]}
            time.sleep(SETTLE_S)
            shares = dict(zip(sites, pool.map(share_of_core, sites.values()), strict=True))
            sizes = {side: megabytes_of(site, "VmRSS") for side, site in sites.items()}
        figures = [ratios(shares, "{:.3%} of a core", "baseline"), ratios(sizes, "{:.1f} MB", "baseline")]
        print(f"  {databases} databases: {'; '.join(figures)}")


ROWS = {"commit-rate": commit_rate, "gated-write": gated_write, "starved": starved, "idle": idle}

if __name__ == "__main__":
    if "BASELINE" not in os.environ or not set(sys.argv[2:]) <= set(ROWS):
        sys.exit(f"set BASELINE; the rows are {', '.join(ROWS)}")
    for row in sys.argv[2:] or ROWS:
        print(row, flush=True)
        ROWS[row]()
