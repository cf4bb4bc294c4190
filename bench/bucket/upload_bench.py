"""Measures what a restore point uploads after 200 random bytes went to each of 48 streams, on one node.

It counts the bodies that a mock bucket receives, so the machine need not be idle. If a point comes between the appends
of one round, the round's bytes include both points. At the end it restores the newest point and compares every stream.
"""

import argparse
import os
import shutil
import statistics
import sys
import tempfile
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "interop/s3"))

from bucket import Bucket
from services import ACCESS_KEY, SECRET, Server

STREAMS = 48
APPEND_BYTES = 200
TARGET_KB = 75
# Merges make single points differ widely, so the figures are means of this many.
WINDOW = 100
POINT_TIMEOUT_S = 60


def call(connection: HTTPConnection, method: str, stream: int, body: bytes | None = None) -> bytes:
    connection.request(method, f"/v1/stream/bench/{stream}", body, {"Content-Type": "application/octet-stream"})
    response = connection.getresponse()
    content = response.read()
    if response.status >= 300:
        sys.exit(f"{method} of stream {stream} failed with {response.status}: {content!r}")
    return content


def wait_for_point(bucket: Bucket, first_transfer: int) -> None:
    deadline = time.monotonic() + POINT_TIMEOUT_S
    while not any(each.method == "PUT" and "/points/" in each.name for each in bucket.transfers[first_transfer:]):
        if time.monotonic() > deadline:
            sys.exit("timed out waiting for a restore point")
        time.sleep(0.005)


def write_rounds(server: Server, bucket: Bucket, rounds: int) -> tuple[list[float], list[bytearray]]:
    """Returns the kilobytes that each round uploaded, and the contents of the streams."""
    kilobytes, contents = [], [bytearray() for _ in range(STREAMS)]
    with closing(HTTPConnection("127.0.0.1", server.port)) as connection:
        for stream in range(STREAMS):
            call(connection, "PUT", stream, b"")
        server.catch_up()
        for number in range(1, rounds + 1):
            first_transfer = len(bucket.transfers)
            for stream, content in enumerate(contents):
                body = os.urandom(APPEND_BYTES)
                call(connection, "POST", stream, body)
                content += body
            wait_for_point(bucket, first_transfer)
            kilobytes.append(sum(each.size for each in bucket.transfers[first_transfer:] if each.method == "PUT") / 1e3)
            if number % WINDOW == 0:
                report(f"Upload for a point, rounds {number - WINDOW + 1} to {number}, kB", kilobytes[-WINDOW:])
    server.catch_up()
    return kilobytes, contents


def report(what: str, kilobytes: list[float]) -> None:
    print(f"{what:<56}{statistics.mean(kilobytes):>8.1f}   target {TARGET_KB}", flush=True)


def measure(built: Path, folder: Path, rounds: int, interval_ms: int) -> None:
    bucket = Bucket(folder / "bucket")
    for name in [name for name in os.environ if name.startswith(("AWS_", "HIGHWATER_"))]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_ALLOW_HTTP="true")
    os.environ.update(AWS_ENDPOINT_URL=bucket.url, AWS_METADATA_ENDPOINT=bucket.url)
    server = Server(built, folder / "server", "s3://offsite/bench")
    with server.running(*server.offsite, f"--offsite-interval={interval_ms}ms"):
        kilobytes, contents = write_rounds(server, bucket, rounds)
    report(f"Upload for a point, all {rounds} rounds, kB", kilobytes)
    points = sum(each.method == "PUT" and "/points/" in each.name for each in bucket.transfers)
    print(f"{'Points written':<56}{points:>8}")
    shutil.rmtree(server.data)
    server.restore()
    with server.running(), closing(HTTPConnection("127.0.0.1", server.port)) as connection:
        for stream, content in enumerate(contents):
            if call(connection, "GET", stream) != content:
                sys.exit(f"the restored stream {stream} differs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="a directory with highwater, built with the feature s3")
    parser.add_argument("--rounds", type=int, default=1100, choices=range(1, 5001), metavar="1..5000")
    parser.add_argument("--interval-ms", type=int, default=400, help="longer than the appends of one round take")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        measure(arguments.built.resolve(), Path(folder), arguments.rounds, arguments.interval_ms)


if __name__ == "__main__":
    main()
