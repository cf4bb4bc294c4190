"""A delayed link to SeaweedFS, for the benchmarks of `protect`."""

import os
import socket
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from services import Seaweed

DELAY_S = 0.030
# Idle replication moves less than this at a time.
BULK_BYTES = 16 << 10


def serve(handle: Callable[[socket.socket], None]) -> int:
    """Gives each connection a thread, and returns the port."""
    listener = socket.create_server(("127.0.0.1", 0), backlog=256)

    def guarded(connection: socket.socket) -> None:
        with connection, suppress(OSError, sqlite3.Error):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            handle(connection)

    def accept() -> None:
        while True:
            threading.Thread(target=guarded, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return int(listener.getsockname()[1])


class Link:
    """Delays and counts each request to the bucket."""

    def __init__(self, store: Seaweed) -> None:
        self.store = store
        self.counts: Counter[str] = Counter()
        self.delay_s = DELAY_S
        self.lock = threading.Lock()
        self.moved_bytes = 0
        self.busy_at = 0.0
        self.url = f"http://127.0.0.1:{serve(self.relay)}"
        os.environ["AWS_ENDPOINT_URL"] = self.url

    def forward(self, data: bytes, to: socket.socket) -> None:
        with self.lock:
            self.moved_bytes += len(data)
            if len(data) >= BULK_BYTES:
                self.busy_at = time.monotonic()
        to.sendall(data)

    def relay(self, client: socket.socket) -> None:
        with socket.create_connection(("127.0.0.1", int(self.store.url.rsplit(":", 1)[1]))) as bucket:
            bucket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            def respond() -> None:
                with suppress(OSError):
                    while data := bucket.recv(1 << 20):
                        self.forward(data, client)
                    client.shutdown(socket.SHUT_RDWR)

            threading.Thread(target=respond, daemon=True).start()
            is_slot = False
            while data := client.recv(1 << 20):
                line = data[:2000].partition(b"\r\n")[0]
                if line.endswith(b" HTTP/1.1"):
                    is_slot = b"/log/" in line
                    self.counts["LIST" if b"list-type" in line else line.split()[0].decode()] += 1
                    time.sleep(self.delay_s)
                elif len(data) == 1 and is_slot:
                    # The last byte of a PUT that was held back has a round trip of its own.
                    time.sleep(self.delay_s)
                self.forward(data, bucket)
            bucket.shutdown(socket.SHUT_RDWR)
