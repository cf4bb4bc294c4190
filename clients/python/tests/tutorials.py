"""Follows the manual's tutorials with the installed package: runs their `bash` blocks, and expects the `#>` lines."""

import os
import random
import re
import signal
import socket
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HERE = Path(__file__).resolve().parent
PORT = re.compile(r"\b(?:300\d|44[345]\d|80\d\d)\b")

# Stands in for the reader's variables and installation. The archive is the directory of a stopped @atproto/pds 0.5.35
# with one account, a post and an image. Its pds.env names no other service.
REFERENCE = """
HANDLE=alice.pds.test BUCKET=file://$PWD/bucket REFERENCE=$PWD/pds DATA=$PWD/data CONFIG=$PWD/config
mkdir bucket pds
tar -C pds -xf "$ARCHIVE"
printf '%s\\n' PDS_PORT=3000 "PDS_DID_PLC_URL=$MOCK_URL" >> pds/pds.env
"""
# The takeover writes the default admin port, which may be in use here.
MOVE_ADMIN_PORT = """sed -i "s/:$DEFAULT_PORT\\"/:4437\\"/" $CONFIG/highwater.toml\n"""


class Unavailable(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_error(503)

    def log_message(self, *_: object) -> None:
        pass


def blocks(page: str) -> str:
    text = (HERE.parent / "tutorials" / page).read_text(encoding="utf-8")
    return "".join(re.findall("```bash\n(.*?)```", text, re.S))


class Tutorials(unittest.TestCase):
    def setUp(self) -> None:
        # Below the ephemeral range, so that no connection takes the port of a stopped node.
        self.ports = random.sample(range(10_000, 20_000), 1_000)
        mock = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Unavailable))
        threading.Thread(target=mock.serve_forever, args=[0.05]).start()
        self.addCleanup(mock.shutdown)
        dns = self.enterContext(socket.socket(type=socket.SOCK_DGRAM))
        dns.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{mock.server_port}"
        self.environment = {
            **os.environ,
            **dict.fromkeys(["MOCK_URL", "HIGHWATER_URL", "HIGHWATER_PDS_PLC_URL", "AWS_METADATA_ENDPOINT"], url),
            "HIGHWATER_PDS_NAME_SERVERS": f"127.0.0.1:{dns.getsockname()[1]}",
            "ARCHIVE": str(HERE / "reference-pds.tar.gz"),
            "DEFAULT_PORT": "4437",
        }

    def free_port(self) -> str:
        while True:
            with socket.socket() as probe, suppress(OSError):
                probe.bind(("127.0.0.1", self.ports.pop()))
                return str(probe.getsockname()[1])

    def follow(self, script: str) -> None:
        ports = {port: self.free_port() for port in set(PORT.findall(script))}
        script = PORT.sub(lambda port: ports[port[0]], script)
        folder = Path(self.enterContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        with (folder / "stdout.log").open("w") as stdout, (folder / "stderr.log").open("w") as stderr:
            shell = subprocess.Popen(
                ["bash", "-euxc", script],
                cwd=folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )
        try:
            with suppress(subprocess.TimeoutExpired):
                shell.wait(240)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
        logs = "".join(f"\n-- {log.name}\n{log.read_text()[-3000:]}" for log in sorted(folder.glob("*.log")))
        self.assertEqual(shell.wait(), 0, logs)
        printed = iter((folder / "stdout.log").read_text().splitlines())
        for expected in re.findall("^#> (.*)", script, re.M):
            pattern = ".*".join(map(re.escape, expected.split("…")))
            self.assertTrue(any(re.fullmatch(pattern, line) for line in printed), f"`{expected}` is missing{logs}")

    def test_every_tutorial_runs(self) -> None:
        scripts = {page.name: blocks(page.name) for page in (HERE.parent / "tutorials").glob("*.md")}
        check = "highwater check-config --config"
        before, after = scripts["bluesky-pds.md"].split(check)
        scripts["bluesky-pds.md"] = REFERENCE + before + MOVE_ADMIN_PORT + check + after
        # They mostly wait, so they run side by side.
        with ThreadPoolExecutor(len(scripts)) as pool:
            runs = {page: pool.submit(self.follow, script) for page, script in scripts.items()}
        for page, run in runs.items():
            with self.subTest(page):
                run.result()
