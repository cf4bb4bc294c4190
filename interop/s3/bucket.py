"""An S3 server for tests. It keeps objects in files, counts bytes and limits its link. It checks no signatures."""

import threading
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlsplit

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
        self.modified: dict[str, float] = {}
        self.changing = threading.Lock()
        self.disconnections = 0
        self.transfers: list[Transfer] = []
        self.bytes_per_second = float("inf")
        self.busy_until = 0.0
        self.link = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Killed nodes reset their connections."""

    def disconnect(self) -> None:
        """Drops the uploads of open connections, which the kernel would finish even for a killed client."""
        with self.changing:
            self.disconnections += 1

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
    # When the version that this request has read or written was stored.
    modified: float | None = None

    def setup(self) -> None:
        super().setup()
        self.disconnections = self.server.disconnections

    def log_message(self, format: str, *args: Any) -> None:
        pass

    @property
    def name(self) -> str:
        return unquote(urlsplit(self.path).path)[1:].partition("/")[2]

    @property
    def file(self) -> Path:
        return self.server.folder / quote(self.name, safe="")

    @property
    def etag(self) -> str:
        return f'"{self.modified}"'

    def respond(self, status: int, body: bytes = b"", content_range: str = "", received: int = 0) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", self.etag)
        self.send_header("Last-Modified", self.date_time_string(self.modified))
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        for offset in range(0, len(body), STEP_BYTES):
            self.server.occupy_link(min(STEP_BYTES, len(body) - offset))
            self.wfile.write(body[offset : offset + STEP_BYTES])
        self.server.transfers.append(Transfer(time.time(), self.command, self.name, received + len(body)))

    def do_PUT(self) -> None:
        size = int(self.headers["Content-Length"])
        partial = self.server.folder / f"partial {threading.get_ident()}"
        with partial.open("wb") as file:
            for offset in range(0, size, STEP_BYTES):
                self.server.occupy_link(file.write(self.rfile.read(min(STEP_BYTES, size - offset))))
            if file.tell() < size:
                raise ConnectionResetError
        with self.server.changing:
            if self.disconnections != self.server.disconnections:
                raise ConnectionResetError
            self.modified = self.server.modified.get(self.name)
            is_taken = self.headers["If-None-Match"] == "*" and self.modified is not None
            is_refused = is_taken or self.headers["If-Match"] not in (None, self.etag)
            if not is_refused:
                partial.replace(self.file)
                self.modified = self.server.modified[self.name] = time.time()
                self.server.sizes[self.name] = size
        self.respond(412 if is_refused else 200, received=size)

    def do_DELETE(self) -> None:
        with self.server.changing:
            self.server.sizes.pop(self.name, None)
            self.server.modified.pop(self.name, None)
            self.file.unlink(missing_ok=True)
        self.respond(204)

    def do_GET(self) -> None:
        if not self.name:
            with self.server.changing:
                listing = self.listing()
            self.respond(200, listing.encode())
            return
        try:
            with self.server.changing:
                self.modified = self.server.modified[self.name]
                size = self.server.sizes[self.name]
                file = self.file.open("rb")
        except KeyError:
            self.respond(404, b"<Error><Code>NoSuchKey</Code></Error>")
            return
        with file:
            if wanted := self.headers["Range"]:
                first, last = map(int, wanted.removeprefix("bytes=").split("-"))
                file.seek(first)
                body = file.read(last + 1 - first)
                self.respond(206, body, f"bytes {first}-{first + len(body) - 1}/{size}")
            else:
                self.respond(200, file.read())

    def listing(self) -> str:
        query = dict(parse_qsl(urlsplit(self.path).query))
        prefix, after = query.get("prefix", ""), query.get("start-after", "")
        rows, folders = [], set()
        for name, size in sorted(self.server.sizes.items()):
            if not name.startswith(prefix) or name <= after:
                continue
            folder, slash, _ = name.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                folders.add(f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            else:
                modified = datetime.fromtimestamp(self.server.modified[name], UTC).isoformat()
                fields = f"<Key>{name}</Key><Size>{size}</Size><LastModified>{modified}</LastModified>"
                rows.append(f"<Contents>{fields}</Contents>")
        return f"<ListBucketResult>{''.join(rows + sorted(folders))}</ListBucketResult>"
