"""A wrong setting fails without retries, and its error names it."""

import os
import socketserver
import ssl
import subprocess
import sys
import threading
from contextlib import suppress
from unittest import mock

from fixture import SERVER, TOKEN, Case, eventually, highwater
from highwater_db import Queue

TLS_ALERT = b"\x15\x03\x03\x00\x02\x02\x32"
WEB_PAGE = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 6\r\n\r\n<html>"


class Setup(Case):
    def serve(self, response, tls=None):
        def handle(connection, *_):
            with suppress(OSError), tls.wrap_socket(connection, server_side=True) if tls else connection as stream:
                stream.recv(4096)
                stream.sendall(response)

        server = self.enterContext(socketserver.TCPServer(("127.0.0.1", 0), handle))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        return f"{'https' if tls else 'http'}://127.0.0.1:{server.server_address[1]}"

    def test_queue_and_database_name_the_setting(self):
        absent, key, pem = (str(self.folder / name) for name in ("absent", "tls.key", "tls.pem"))
        request = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=test"]
        request += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", pem]
        subprocess.run(request, check=True, capture_output=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pem, key)
        secure = self.serve(WEB_PAGE, tls)
        for url, environment, expected in [
            (SERVER, {"HIGHWATER_TOKEN_FILE": absent}, "HIGHWATER_TOKEN_FILE to a readable"),
            (SERVER, {"HIGHWATER_TOKEN_FILE": str(self.folder)}, "HIGHWATER_TOKEN_FILE to a readable"),
            (SERVER, {"HIGHWATER_TOKEN": "two\nlines"}, "character.*HIGHWATER_TOKEN"),
            (SERVER, {"HIGHWATER_TOKEN": ""}, "valid API key.*HIGHWATER_TOKEN"),
            (SERVER, {"HIGHWATER_TOKEN": highwater("key", "create", "--scopes", "metrics")}, "scope"),
            (secure, {"HIGHWATER_CA_FILE": absent}, "HIGHWATER_CA_FILE"),
            (secure, {"HIGHWATER_CA_FILE": key}, "HIGHWATER_CA_FILE"),
            (secure, {}, "HIGHWATER_CA_FILE"),
            (SERVER.replace("http:", "https:"), {}, "an http:// URL"),
            (self.serve(TLS_ALERT), {}, "an https:// URL"),
            (self.serve(WEB_PAGE), {}, "check .*port"),
            (SERVER + "/api", {}, "check .*path"),
        ]:
            with self.subTest(expected), mock.patch.dict(os.environ, {"HIGHWATER_TOKEN": TOKEN, **environment}):
                with self.assertRaisesRegex(Exception, expected) as raised:
                    Queue("jobs", url).send("job")
                self.assertFalse(getattr(raised.exception, "transient", False), raised.exception)
                with self.assertRaisesRegex(Exception, expected) as raised:
                    self.open(url=f"{url}/v1/stream/tests/{self.name}", token=None)
                self.assertNotEqual(raised.exception.code, "unreachable")
        self.assertRaisesRegex(ValueError, "HIGHWATER_URL", Queue, "jobs", ":99999")

    def test_one_wrong_node_is_skipped(self):
        with self.fails("queue_not_found"):
            Queue("missing", self.serve(WEB_PAGE), token=TOKEN, nodes=[SERVER]).send("job")

    def test_bound_database_warns_and_commits_until_its_token_file_exists(self) -> None:
        highwater("db", "bind", self.folder / "app.db", self.url)
        with self.assertLogs("highwater_db") as logged:
            db = self.open(token=None, token_file=self.folder / "key")
            db.execute("CREATE TABLE t (n)")
            eventually(lambda: any("token_file" in line for line in logged.output))
        (self.folder / "key").write_text(TOKEN)
        db.synced()

    def test_load_on_an_open_bound_file_warns(self) -> None:
        highwater("db", "bind", self.folder / "app.db", self.url)
        program = "import highwater_db, sqlite3; highwater_db.load(db := sqlite3.connect('app.db'))"
        command = [sys.executable, "-c", f"{program}; db.execute('CREATE TABLE t (n)')"]
        ran = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=True)
        self.assertIn("its writes are not replicated", ran.stderr)
