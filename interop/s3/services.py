"""Runs SeaweedFS and Highwater on loopback ports, for the off-site test and benchmark."""

import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

ACCESS_KEY = "interop"
SECRET = "not-to-be-logged"
CURL = ["curl", "-fsS", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET}"]
CURL += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
Process = subprocess.Popen[bytes]


def free_ports(count: int) -> list[int]:
    with ExitStack() as sockets:
        return [sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def run(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | variables, timeout=1800)
    if done.returncode != 0:
        raise RuntimeError(f"{command[:3]} exited with {done.returncode}: {done.stderr}")
    return done.stdout


def wait_for(what: str, holds: Callable[[], object], timeout_s: float = 120) -> None:
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with suppress(OSError, RuntimeError):
            if holds():
                return
        time.sleep(0.2)
    sys.exit(f"timed out waiting for {what}")


def get(url: str) -> str:
    with urlopen(url, timeout=30) as response:
        return str(response.read().decode())


@contextmanager
def running(log: Path, *command: str | Path) -> Iterator[Process]:
    """Kills the process at the end, as the loss of its machine would."""
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


class Seaweed:
    """Points this process's environment at itself, so that no client can reach another endpoint."""

    def __init__(self, folder: Path, processes: ExitStack) -> None:
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        ports = dict(zip([*names, "metricsPort"], free_ports(9), strict=True))
        self.url = f"http://127.0.0.1:{ports['s3.port']}"
        self.metrics = f"http://127.0.0.1:{ports['metricsPort']}/metrics"
        for name in [name for name in os.environ if name.startswith(("AWS_", "HIGHWATER_", "LITESTREAM_"))]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_REGION="us-east-1")
        os.environ.update(AWS_ENDPOINT_URL=self.url, AWS_ALLOW_HTTP="true", AWS_EC2_METADATA_DISABLED="true")
        os.environ.update(AWS_METADATA_ENDPOINT=self.url)
        (folder / "weed").mkdir()
        flags = [f"-dir={folder}/weed", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3"]
        flags += ["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=1024", "-volume.max=200"]
        flags += [f"-{name}={port}" for name, port in ports.items()]
        self.process = processes.enter_context(running(folder / "weed.log", "weed", "server", *flags))
        # A new SeaweedFS stalls one of its first uploads for up to 20 s.
        self.create("warm-up")
        for number in range(5):
            time.sleep(0.5)
            run(*CURL, "-T", __file__, f"{self.url}/warm-up/folder/{number}")

    def create(self, bucket: str) -> None:
        wait_for("the bucket", lambda: run(*CURL, "-X", "PUT", f"{self.url}/{bucket}") is not None)
        # The first object allocates the bucket's volumes.
        wait_for("a volume", lambda: run(*CURL, "-T", __file__, f"{self.url}/{bucket}/first") is not None)

    def objects(self, bucket: str) -> list[str]:
        listing = run(*CURL, f"{self.url}/{bucket}")
        if "<IsTruncated>true" in listing:
            sys.exit(f"{bucket} has more than one page of objects")
        return [f"{self.url}/{bucket}/{key}" for key in re.findall("<Key>(.*?)</Key>", listing)]

    def requests(self, bucket: str) -> int:
        counters = re.findall(rf'^SeaweedFS_s3_request_total{{bucket="{bucket}".* (\S+)$', get(self.metrics), re.M)
        return int(sum(map(float, counters)))


class Server:
    """A Highwater server's files in `folder`, with the off-site backup `bucket`."""

    def __init__(self, built: Path, folder: Path, bucket: str) -> None:
        folder.mkdir()
        self.program = built / "highwater"
        self.data = folder / "data"
        self.log = folder / "server.log"
        self.port = free_ports(1)[0]
        self.url = f"http://127.0.0.1:{self.port}"
        self.bucket = bucket
        (folder / "key").write_bytes(os.urandom(32))
        self.key = f"--offsite-key-file={folder}/key"
        self.offsite = [f"--offsite={bucket}", self.key]
        self.serve = ["serve", f"--data={self.data}", f"--listen=127.0.0.1:{self.port}"]

    @contextmanager
    def running(self, *flags: str) -> Iterator[Process]:
        with running(self.log, self.program, *self.serve, *flags) as process:
            wait_for(f"the server that logs to {self.log}", lambda: get(f"{self.url}/readyz") is not None)
            yield process

    def run(self, *arguments: str | Path, **variables: str) -> str:
        return run(self.program, *arguments, HIGHWATER_URL=self.url, **variables)

    def restore(self) -> None:
        self.run("restore", self.bucket, self.key, f"--data={self.data}")

    def status(self) -> dict[str, Any]:
        return dict(json.loads(get(f"{self.url}/v1/admin/status"))["node"]["offsite"])

    def catch_up(self) -> None:
        # The status notices a write within a second.
        time.sleep(1.2)
        wait_for("the off-site backup", lambda: self.status()["lag_ms"] == 0, 1800)
