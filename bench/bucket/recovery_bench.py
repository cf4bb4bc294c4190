"""Measures the off-site backup of three nodes across elections and restarts, and a restore, on a limited link.

The nodes offload to a second bucket without a limit, and do not scrub. The data is random, in 32 streams, and a client
appends 1 KiB twenty times a second throughout. It needs about seven times the data's size in TMPDIR.
"""

import argparse
import hashlib
import itertools
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import Request, urlopen

sys.path.append(str(Path(__file__).resolve().parents[2] / "interop/s3"))

from bucket import Bucket
from services import ACCESS_KEY, SECRET, Server, run, running, wait_for

STREAMS = 32
APPEND_BYTES = 4_000_000


def send(url: str, method: str, body: bytes, headers: dict[str, str] | None = None, timeout_s: float = 60) -> bool:
    request = Request(url, body, {"Content-Type": "application/octet-stream"} | (headers or {}), method=method)
    with urlopen(request, timeout=timeout_s):
        return True


def fill(url: str, size: int) -> bytes:
    """Returns the digest of what it wrote. The producer headers make a retry safe."""
    digest = hashlib.sha256()
    wait_for("a stream", lambda: send(url, "PUT", b""))

    def append(number: int, body: bytes) -> None:
        producer = {"Producer-Id": "bench", "Producer-Epoch": "0", "Producer-Seq": str(number)}
        wait_for("an append", lambda: send(url, "POST", body, producer))
        digest.update(body)

    for number, offset in enumerate(range(0, size, APPEND_BYTES)):
        append(number, os.urandom(min(APPEND_BYTES, size - offset)))
    return digest.digest()


def trickle(urls: list[str], stop: threading.Event) -> None:
    for number in itertools.takewhile(lambda _: not stop.wait(0.05), itertools.count()):
        with suppress(OSError, HTTPException):
            send(f"{urls[number % 3]}/v1/stream/bench/{number % STREAMS}", "POST", os.urandom(1024), timeout_s=1)


def report(what: str, value: float, target: str = "") -> None:
    print(f"{what:<72}{value:>10.2f}" + (target and f"   target {target}"), flush=True)


class Cluster:
    def __init__(self, program: Path, folder: Path) -> None:
        self.program = program
        self.folder = folder / "lab"
        self.offsite = Bucket(folder / "offsite")
        self.cold = Bucket(folder / "cold")
        self.urls: list[str] = []
        for name in [name for name in os.environ if name.startswith(("AWS_", "HIGHWATER_"))]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_ALLOW_HTTP="true")
        os.environ.update(AWS_ENDPOINT_URL=self.offsite.url, AWS_METADATA_ENDPOINT=self.offsite.url)
        os.environ.update(HIGHWATER_OBJECT_STORE_AWS_ENDPOINT_URL=self.cold.url)

    def lab(self, *words: object) -> str:
        return run(self.program, "lab", f"--dir={self.folder}", *map(str, words))

    def wait_until_healthy(self) -> None:
        wait_for(
            "the nodes",
            lambda: [each["ready"] for each in json.loads(self.lab("status", "--json"))["nodes"]] == [True] * 3,
        )
        self.urls = [each["url"].rstrip("/") for each in json.loads(self.lab("status", "--json"))["nodes"]]
        wait_for(
            "the cluster", lambda: run(self.program, "cluster", "status", "--wait=60", f"--url={self.urls[0]}"), 600
        )

    def points(self) -> list[tuple[float, float]]:
        """When each complete point was checkpointed, and when it was in the bucket."""
        puts = [each for each in self.offsite.transfers if each.method == "PUT" and each.name.endswith("-complete")]
        return [(int(each.name.split("-")[-2]) / 1000, each.ended) for each in puts]

    def point_after(self, moment: float) -> float:
        wait_for("a restore point", lambda: any(taken > moment for taken, _ in self.points()), 900)
        return next(arrived for taken, arrived in self.points() if taken > moment)

    def loss_window(self, since: float) -> float:
        """The greatest age that the newest point has had, until the next one from now."""
        self.point_after(time.time())
        return max(arrived - taken for (taken, _), (_, arrived) in itertools.pairwise(self.points()) if arrived > since)

    def measure_faults(self, size: int) -> None:
        with urlopen(f"{self.urls[0]}/v1/admin/status", timeout=30) as response:
            uploader = json.load(response)["node"]["offsite"]["node"]
        # The worst moment is just before the next round.
        self.point_after(time.time())
        time.sleep(max(0, self.points()[-1][0] + 9 - time.time()))
        began = time.time()
        self.lab("kill", uploader)
        report("Loss window across the uploader's death, s", self.loss_window(began), "25")
        began = time.time()
        self.lab("start", uploader)
        self.wait_until_healthy()
        # Leaders move back meanwhile.
        time.sleep(15)
        report("Loss window across its return, s", self.loss_window(began), "25")
        began = time.time()
        for node in (1, 2, 3):
            self.lab("stop", node)
            self.lab("start", node)
            self.wait_until_healthy()
        time.sleep(15)
        report("Loss window across a rolling restart, s", self.loss_window(began), "25")
        report(
            "Uploaded meanwhile, new writes included, % of the data", 100 * self.offsite.moved("PUT", began) / size, "5"
        )

    def measure_restart(self) -> None:
        for node in (1, 2, 3):
            self.lab("kill", node)
        began = time.time()
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda node: self.lab("start", node), (1, 2, 3)))
        until = self.point_after(began)
        report("Offloaded by each node, MB", sum(self.cold.sizes.values()) / 3e6)
        report(
            "Downloaded of that before the first point after a restart, MB",
            self.cold.moved("GET", began, until) / 1e6,
            "0",
        )
        report("Manifests and indexes downloaded by then, MB", self.offsite.moved("GET", began, until) / 1e6)


def measure(built: Path, folder: Path, size: int, bytes_per_second: float) -> None:
    server = Server(built, folder / "restored", "s3://offsite/bench")
    cluster = Cluster(server.program, folder)
    flags = [*server.offsite, "--object-store=s3://cold/bench", "--object-store-local-bytes=0"]
    flags += ["--object-store-bytes-per-second=1GiB", "--scrub-bytes-per-second=0"]
    stop = threading.Event()
    with running(folder / "lab.log", server.program, "lab", f"--dir={cluster.folder}", "up", "--port=0", "--", *flags):
        try:
            wait_for("the lab", lambda: "lab is ready" in (folder / "lab.log").read_text())
            cluster.wait_until_healthy()
            urls = [f"{cluster.urls[number % 3]}/v1/stream/bench/{number}" for number in range(STREAMS)]
            with ThreadPoolExecutor(2) as pool:
                digests = list(pool.map(lambda url: fill(url, size // STREAMS), urls))
            threading.Thread(target=trickle, args=(cluster.urls, stop)).start()
            cluster.point_after(cluster.point_after(time.time()))
            wait_for("the offloading", lambda: cluster.cold.moved("PUT", time.time() - 12) == 0, 600)
            cluster.offsite.bytes_per_second = bytes_per_second
            cluster.measure_faults(size)
            cluster.measure_restart()
        finally:
            stop.set()
            cluster.lab("down")
    began = time.time()
    server.restore()
    report(
        "Restore rate: bytes of streams, as a share of the link", size / (time.time() - began) / bytes_per_second, "0.8"
    )
    with server.running():
        for number, digest in enumerate(digests):
            restored = subprocess.check_output(
                [server.program, "stream", "read", f"{server.url}/v1/stream/bench/{number}"]
            )
            if hashlib.sha256(restored[: size // STREAMS]).digest() != digest:
                sys.exit(f"the restored stream {number} differs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="a directory with highwater, built with the feature s3")
    parser.add_argument("--megabytes", type=int, default=2000)
    parser.add_argument("--megabits", type=float, default=100)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        measure(arguments.built.resolve(), Path(folder), arguments.megabytes * 10**6, arguments.megabits * 1e6 / 8)


if __name__ == "__main__":
    main()
