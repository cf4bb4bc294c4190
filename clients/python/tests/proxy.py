"""A TCP proxy to the test server that counts traffic, and can hold back requests or change responses."""

import contextlib
import socket
import threading
from collections.abc import Callable
from urllib.parse import urlsplit

from fixture import SERVER


class Proxy:
    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.holding = threading.Event()
        self.requests = 0
        self.response_bytes = 0
        # What a request gets instead of reaching the server, if anything.
        self.intercept: Callable[[bytes], bytes | None] = lambda request: None
        self.rewrite: Callable[[bytes], bytes] = lambda response: response
        self._pattern: bytes | None = None
        self._resumed = threading.Event()
        threading.Thread(target=self._accept, daemon=True).start()

    def hold(self, pattern: bytes = b"") -> None:
        """Requests that contain `pattern` get no response, and never reach the server."""
        self._resumed.clear()
        self._pattern = pattern

    def resume(self) -> None:
        """Closes the connections of the held requests."""
        self._pattern = None
        self._resumed.set()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._resumed.set()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        address = urlsplit(SERVER)
        with client, socket.create_connection((address.hostname, address.port)) as server:
            responses = threading.Thread(target=self._copy, args=[server, client, False], daemon=True)
            responses.start()
            self._copy(client, server, True)
            responses.join()

    def _copy(self, source: socket.socket, target: socket.socket, may_hold: bool) -> None:
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if may_hold:
                    self.requests += data.count(b" HTTP/1.1\r\n")
                else:
                    self.response_bytes += len(data)
                pattern = self._pattern
                if may_hold and pattern is not None and pattern in data:
                    self.holding.set()
                    self._resumed.wait()
                    break
                if may_hold and (response := self.intercept(data)):
                    source.sendall(response)
                    break
                target.sendall(data if may_hold else self.rewrite(data))
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
