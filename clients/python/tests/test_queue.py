import json
import os
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest import mock

from fixture import SERVER, TOKEN, Case, highwater
from highwater_db import Queue, QueueError


class Scripted(BaseHTTPRequestHandler):
    """Responds to each POST with the next step of the server's script."""

    def do_GET(self):
        self.respond(200, {"dedupWindowSeconds": self.server.window, "leaseSeconds": 30})

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        step = self.server.script.pop(0)
        if step == "proxy":
            self.respond(503, "unavailable")
        elif step != "drop":
            self.respond(step, {"id": "1", "messages": [], "code": "scripted", "requestId": "1"})

    def respond(self, status, body):
        self.wfile.write(f"HTTP/1.0 {status} -\r\n\r\n{json.dumps(body)}".encode())


class Queues(Case):
    def queue(self):
        highwater("queue", "create", self.name, "--dedup-window-seconds", "1m", "--lease-seconds", "2s")
        highwater("queue", "set", self.name, "--retry-delay", "0")
        return Queue(self.name, token=TOKEN)

    def test_a_worker_extends_nacks_and_acks(self):
        queue, seen = self.queue(), []
        self.assertEqual(queue.send("slow é", key="k"), queue.send("slow é", key="k"))

        def handle(message):
            seen.append((message.body, message.attempts, message.attributes))
            if len(seen) == 1:
                time.sleep(2.5)
                queue.work(seen.append, until_empty=True)
                queue.send(b"\xff", attributes={"a": "b"})
            elif message.attempts == 1:
                raise ValueError("é\n" * 500)

        with self.assertLogs("highwater_db"):
            queue.work(handle, until_empty=True)
        self.assertEqual(seen, [("slow é", 1, {}), (b"\xff", 1, {"a": "b"}), (b"\xff", 2, {"a": "b"})])
        self.assertEqual(json.loads(highwater("queue", "browse", self.name, "--json")), {"messages": []})

    def test_ctrl_c_and_an_async_handler_release_the_message(self):
        class Awaitable:
            def __await__(self):
                yield

        queue, stop, attempts = self.queue(), threading.Event(), []
        queue.send("job")
        self.assertRaises(KeyboardInterrupt, queue.work, mock.Mock(side_effect=KeyboardInterrupt))
        self.assertRaises(TypeError, queue.work, lambda message: Awaitable())
        queue.work(lambda message: (attempts.append(message.attempts), stop.set()), stop=stop)
        self.assertEqual(attempts, [1])

    def test_failover_with_a_token_file_and_a_permanent_error(self):
        (self.folder / "key").write_text(TOKEN + "\r\n", "utf-16")
        with socket.socket() as down, mock.patch.dict(os.environ, HIGHWATER_TOKEN_FILE=str(self.folder / "key")):
            down.bind(("127.0.0.1", 0))
            with self.fails("queue_not_found"):
                Queue("missing", f":{down.getsockname()[1]}", nodes=[SERVER + "/"]).send("job")
        with self.fails("unauthorized"):
            Queue("missing").work(print)

    def test_only_safe_retries_are_made(self):
        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Scripted))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        queue = Queue("q", f":{server.server_port}")
        for key, window, script, expected in [
            (None, 60, [503, 201], "1"),
            (None, 60, [504], "unconfirmed"),
            (None, 60, ["drop"], "unconfirmed"),
            (None, 60, ["proxy"], "unconfirmed"),
            ("k", 60, [504, "drop", 200], "1"),
            ("k", 60, [504, 404], "unconfirmed"),
            ("k", 1, [504], "unconfirmed"),
            ("k", 60, [422], "rejected"),
        ]:
            server.window, server.script = window, [*script, 201]
            try:
                outcome = queue.send("job", key=key)
            except QueueError as error:
                outcome = "unconfirmed" if error.unconfirmed else "rejected"
            self.assertEqual((outcome, server.script), (expected, [201]), script)
        server.script = [503, "drop", 200]
        queue.work(print, until_empty=True)
        self.assertEqual(server.script, [])
