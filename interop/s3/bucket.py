"""An S3 server for benchmarks. It keeps objects in files, counts bytes and limits its link. It checks no signatures."""

import re
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

STEP_BYTES = 128 << 10


@dataclass
class Transfer:
    ended: float
    method: str
    name: str
    size: int


class Bucket(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        folder.mkdir()
        self.folder = folder
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.sizes: dict[str, int] = {}
        self.transfers: list[Transfer] = []
        self.bytes_per_second = float("inf")
        self.busy_until = 0.0
        self.link = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Killed nodes reset their connections."""

    def occupy_link(self, size: int) -> None:
        with self.link:
            until = self.busy_until = max(self.busy_until, time.monotonic()) + size / self.bytes_per_second
        time.sleep(max(0, until - time.monotonic()))

    def moved(self, method: str, since: float, until: float = float("inf")) -> int:
        return sum(each.size for each in self.transfers if each.method == method and since <= each.ended <= until)


class Connection(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Bucket

    def log_message(self, format: str, *args: Any) -> None:
        pass

    @property
    def name(self) -> str:
        return urlsplit(self.path).path[1:].partition("/")[2]

    @property
    def file(self) -> Path:
        return self.server.folder / quote(self.name, safe="")

    def respond(self, status: int, body: bytes = b"", content_range: str = "", received: int = 0) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"0"')
        self.send_header("Last-Modified", self.date_time_string())
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        for offset in range(0, len(body), STEP_BYTES):
            self.server.occupy_link(min(STEP_BYTES, len(body) - offset))
            self.wfile.write(body[offset : offset + STEP_BYTES])
        self.server.transfers.append(Transfer(time.time(), self.command, self.name, received + len(body)))

    def do_PUT(self) -> None:
        size = int(self.headers["Content-Length"])
        with self.file.open("wb") as file:
            for offset in range(0, size, STEP_BYTES):
                self.server.occupy_link(file.write(self.rfile.read(min(STEP_BYTES, size - offset))))
            if file.tell() < size:
                raise ConnectionResetError
        self.server.sizes[self.name] = size
        self.respond(200, received=size)

    def do_DELETE(self) -> None:
        self.server.sizes.pop(self.name, None)
        self.file.unlink(missing_ok=True)
        self.respond(204)

    def do_GET(self) -> None:
        if prefix := parse_qs(urlsplit(self.path).query).get("prefix"):
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2000-01-01T00:00:00Z</LastModified></Contents>"
            rows = [row.format(*each) for each in sorted(self.server.sizes.items()) if each[0].startswith(prefix[0])]
            self.respond(200, f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode())
        elif self.name in self.server.sizes:
            first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
            with self.file.open("rb") as file:
                file.seek(first)
                body = file.read(last + 1 - first)
            self.respond(206, body, f"bytes {first}-{first + len(body) - 1}/{self.server.sizes[self.name]}")
        else:
            self.respond(404)
