"""Starts the Helm chart's pods at once, restarts each with a new address, and replaces each volume, under load.

Only the probes decide when to go on. No acknowledged write may be lost, and no stream may wait long for one.
`cargo xtask orchestrate` runs this as process 1 of new namespaces, so nothing outlives it.
"""

import argparse
import hashlib
import http.client
import os
import random
import shutil
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from pods import REQUEST_ERRORS, Pod, Site

GAP_SECONDS_MAX = 3
STREAMS = 32
BULK_BYTES = 1_000_000
SMALL_BYTES = 64
PAUSE_SECONDS = 0.2


class Stream:
    """A client of one stream of fixed-size records. It connects to any ready pod, as through the Service."""

    def __init__(self, pods: list[Pod], name: str, record_bytes: int) -> None:
        self.pods = pods
        self.path = f"/v1/stream/test/{name}"
        self.record_bytes = record_bytes
        self.connection: http.client.HTTPSConnection | None = None
        self.acknowledged: list[bytes] = []
        self.written_at = 0.0
        self.longest_gap = 0.0
        self.request("PUT")

    def request(self, method: str, query: str = "", body: bytes = b"") -> tuple[http.client.HTTPResponse, bytes]:
        """Repeats a request until it succeeds."""
        headers = {"Authorization": f"Bearer {self.pods[0].site.key}", "Content-Type": "application/octet-stream"}
        deadline = time.monotonic() + 120
        failure = "no pod is ready"
        while time.monotonic() < deadline:
            if ready := [pod for pod in self.pods if pod.is_ready and not pod.is_deleted]:
                self.connection = self.connection or random.choice(ready).connect("https", 30)
                try:
                    self.connection.request(method, self.path + query, body, headers)
                    response = self.connection.getresponse()
                    content = response.read()
                    if response.will_close:
                        self.connection = None
                    if response.status < 300:
                        return response, content
                    failure = content.decode()
                except REQUEST_ERRORS as error:
                    failure = repr(error)
                self.connection = None
            time.sleep(0.05)
        raise RuntimeError(f"{method} {self.path}: {failure}")

    def append(self, count: int = 1) -> None:
        for _ in range(count):
            record = os.urandom(self.record_bytes)
            self.request("POST", body=record)
            self.acknowledged.append(hashlib.sha256(record).digest())

    def write_until(self, stop: threading.Event) -> None:
        self.written_at = time.monotonic()
        while not stop.wait(PAUSE_SECONDS):
            self.append()
            self.longest_gap = max(self.longest_gap, time.monotonic() - self.written_at)
            self.written_at = time.monotonic()

    def take_gap(self) -> float:
        gap = max(self.longest_gap, time.monotonic() - self.written_at)
        self.longest_gap = 0
        return gap

    def count_lost(self) -> int:
        self.connection = None
        content, offset = bytearray(), "-1"
        while True:
            response, page = self.request("GET", f"?offset={offset}")
            if not page:
                break
            content += page
            offset = response.headers["Stream-Next-Offset"]
        size = self.record_bytes
        stored = {hashlib.sha256(content[at : at + size]).digest() for at in range(0, len(content), size)}
        return sum(digest not in stored for digest in self.acknowledged)


def await_ready(pods: list[Pod], timeout: float) -> float:
    began = time.monotonic()
    while True:
        waited = time.monotonic() - began
        if failures := [pod.failure for pod in pods if pod.failure]:
            raise RuntimeError(", ".join(failures))
        if all(pod.is_ready for pod in pods):
            return waited
        if waited > timeout:
            raise RuntimeError(f"not ready after {waited:.0f} s: {[pod.name for pod in pods if not pod.is_ready]}")
        time.sleep(0.05)


def roll(site: Site, pods: list[Pod], writers: list[Stream], copy_seconds: float) -> float:
    """Restarts each pod, and then replaces each volume. Returns the longest gap between two writes to a stream."""
    gaps = []
    for change in ["address", "volume"]:
        for index in reversed(range(len(pods))):
            pods[index].delete()
            if change == "volume":
                shutil.rmtree(pods[index].volume)
            pods[index] = Pod(site, index)
            waited = await_ready(pods, 120 + 5 * copy_seconds)
            gaps.append(max(writer.take_gap() for writer in writers))
            print(f"{pods[index].name}, new {change}: ready after {waited:.1f} s, longest gap {gaps[-1]:.2f} s")
            if change == "volume":
                print(f"  rebuilt at {copy_seconds / waited:.2f} of the link's rate, counted from the pod's start")
    return max(gaps)


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask orchestrate", description=__doc__)
    parser.add_argument("built", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--megabytes", type=int, default=2000, help="stored before the first restart")
    parser.add_argument("--megabits", type=int, default=200, help="per second, on each host's link")
    options = parser.parse_args()
    if os.getpid() != 1 or not shutil.which("helm"):
        sys.exit("run `cargo xtask orchestrate` as root, with helm on the PATH")
    work = Path(tempfile.mkdtemp(prefix="highwater-orchestrate-"))
    print(f"volumes and logs are in {work}, and stay after a failure")
    site = Site(options.built.resolve() / "highwater", work, options.megabits)
    pods = [Pod(site, index) for index in range(site.stateful_set["replicas"])]
    print(f"{len(pods)} pods started at once: ready after {await_ready(pods, 120):.1f} s")

    bulk = [Stream(pods, f"bulk-{number}", BULK_BYTES) for number in range(STREAMS)]
    counts = [len(range(number, options.megabytes, STREAMS)) for number in range(STREAMS)]
    with ThreadPoolExecutor(3) as pool:
        for done, _ in enumerate(pool.map(Stream.append, bulk, counts), 1):
            if done % 8 == 0:
                print(f"stored {sum(counts[:done])} of {options.megabytes} MB")

    writers = [Stream(pods, f"small-{number}", SMALL_BYTES) for number in range(STREAMS)]
    stop = threading.Event()
    with ThreadPoolExecutor(STREAMS) as pool:
        running = [pool.submit(writer.write_until, stop) for writer in writers]
        try:
            gap = roll(site, pods, writers, copy_seconds=options.megabytes * 8 / options.megabits)
        finally:
            stop.set()
        for future in running:
            future.result()
    gap = max(gap, *(writer.longest_gap for writer in writers))

    with ThreadPoolExecutor(3) as pool:
        lost = sum(pool.map(Stream.count_lost, bulk + writers))
        list(pool.map(Pod.delete, pods))
    written = sum(len(stream.acknowledged) for stream in bulk + writers)
    print(f"{lost} of {written} acknowledged writes lost; longest gap {gap:.2f} s, limit {GAP_SECONDS_MAX} s")
    if lost or gap > GAP_SECONDS_MAX:
        sys.exit(1)
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
