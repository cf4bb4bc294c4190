"""Wipes stores that are busy in the background, and restores one to random times. See docs/internals/files.md."""

import argparse
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import product
from math import inf
from pathlib import Path

from services import wait_for
from store_site import Site

STORES = ("lmdb", "leveldb", "redis", "git")
# The values of --files-wait. A low one costs less CPU time than a large store.
WAIT_BYTES = {"below": 32 << 20, "above": 512 << 10}
PAUSE_FLAGS = {"unpaused": [], "paused": ["--files-pause"]}
NAMES = ("stores", *STORES, *WAIT_BYTES, *PAUSE_FLAGS, "soak")
WIPES = 10
# The longest time exceeds the second after which a file without a clean read is pending.
LOAD_S = (0.2, 1.8)
WINDOW_S = 60
SOAK_S = 2 * WINDOW_S
# A time must stay inside the window while it is restored.
WINDOW_MARGIN_S = 5


def wipe(site: Site, store: str, size: str, pause: str) -> None:
    def is_deleted() -> bool:
        shutil.rmtree(site.disk)
        return True

    for number in range(site.options.wipes or WIPES):
        site.start([f"--files-wait={WAIT_BYTES[size] >> 10}KiB", *PAUSE_FLAGS[pause]])
        if number % 3 == 0:
            # A store that is never protected while it is busy would otherwise have no write to lose.
            with site.under_load():
                site.wait_for("a compaction", lambda: store == "lmdb" or site.events("compacted"))
            site.rest()
        with site.under_load():
            time.sleep(random.uniform(*LOAD_S))
            site.kill()
        # A dying child may still create a file.
        wait_for("the deletion of the files", is_deleted)
        is_whole = site.restore()
        largest = max(file.stat().st_size for file in site.copy.rglob("*"))
        site.check_copy()
        if (largest > WAIT_BYTES[size]) != (size == "above"):
            sys.exit(f"the largest file has {largest} bytes, which is not {size} --files-wait")
        if not is_whole:
            # The store need not start from an incomplete state, so the next machine gets the last whole one.
            site.copy.rename(site.disk)
            site.url = next(site.urls)
    # Without a pause, a slow machine may never read LMDB's file twice between two commits.
    if size == "below" and (store, pause) != ("lmdb", "unpaused"):
        require_protected_writes(site)


def soak(site: Site) -> None:
    site.start([f"--retention={WINDOW_S}s"])
    began = time.time()
    with site.under_load():
        while (now := time.time()) < began + SOAK_S:
            at = round(random.uniform(max(began, now - WINDOW_S + WINDOW_MARGIN_S), now), 3)
            site.restore("--at", datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds"))
            found = site.check_copy(at)
            # A cut that spans the time can have later writes, but it has ended once one of those is stored.
            ended = min((write.promised_at for write in site.writes if write.sent_at > at + 0.001), default=inf)
            if later := [write.key for write in site.writes if write.sent_at > ended and write.key in found]:
                sys.exit(f"the restore has writes from after its time: {later[:10]}")
            time.sleep(0.5)
            site.require_running()
    require_protected_writes(site)
    deletions = [each for each in site.bucket.transfers if each.method == "DELETE" and "/chunk/" in each.name]
    if not any(each.ended > began + WINDOW_S for each in deletions):
        sys.exit("no chunk was collected after the first window")


def require_protected_writes(site: Site) -> None:
    if not any(write.was_protected for write in site.writes):
        sys.exit("no write was confirmed while the busy store was protected")


def summary(site: Site) -> str:
    protected = sum(write.was_protected for write in site.writes)
    return (
        f"{len(site.writes):4} writes confirmed, {protected} while protected, {len(site.promised())} required; "
        f"{site.whole_restores} of {site.restores} restores whole; "
        f"{site.events('compacted')} compactions, {site.events('resumed')} pauses"
    )


def passes(store: str, name: str, scenario: Callable[[Site], None], options: argparse.Namespace) -> bool:
    started = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix=f"highwater-{store}-"))
    try:
        with ExitStack() as cleanup:
            site = Site(store, options, folder, cleanup)
            try:
                scenario(site)
            finally:
                print(f"{store:8} {name:16} {summary(site)} ({time.monotonic() - started:.0f} s)", flush=True)
    except (Exception, SystemExit) as error:
        print(f"{store:8} {name:16} FAILED, see {folder}: {error}", flush=True)
        return False
    shutil.rmtree(folder)
    return True


def check(options: argparse.Namespace) -> list[bool]:
    names = set(options.names).intersection(NAMES) or {"stores", "soak"}
    results = []
    if names != {"soak"}:
        axes = [[name for name in axis if name in names] or list(axis) for axis in (STORES, WAIT_BYTES, PAUSE_FLAGS)]
        for store, size, pause in product(*axes):
            scenario = partial(wipe, store=store, size=size, pause=pause)
            results.append(passes(store, f"{size} {pause}", scenario, options))
    if "soak" in names:
        results.append(passes("redis", "soak", soak, options))
    return results
