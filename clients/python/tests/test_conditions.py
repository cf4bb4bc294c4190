"""Each role names the condition that keeps it from its stream, and so does a write that fails for it."""

import os
import re
import subprocess
from collections.abc import Callable

from fixture import SERVER, TOKEN, Case, eventually
from highwater_db import Connection, gate
from proxy import Proxy


def response(status: int) -> bytes:
    head = f"HTTP/1.1 {status} Proxy\r\nLocation: /elsewhere\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    return head.encode()


def reject_appends(status: int) -> Callable[[bytes], bytes | None]:
    return lambda request: response(status) if request.startswith(b"POST /v1/stream/") else None


def condition(db: Connection) -> object:
    return db.status()["replication"]["condition"]


class Conditions(Case):
    def setUp(self) -> None:
        super().setUp()
        self.proxy = Proxy()
        self.addCleanup(self.proxy.close)
        self.proxied = self.url.replace(SERVER, self.proxy.url)
        with gate(self.open("writer.db", role="failover")) as writer:
            writer.execute("CREATE TABLE t (x)")
        self.writer = writer

    def copy(self, role: str) -> Connection:
        return self.open(f"{role}.db", self.proxied, role=role)

    def assert_write_names(self, standby: Connection, name: str) -> None:
        with self.fails("stale") as raised, standby:
            standby.execute("INSERT INTO t VALUES (1)")
        self.assertIn(f"because of {name}", str(raised.exception))

    def assert_named_by_every_role(self, name: str, status: int) -> None:
        copies = [self.copy(role) for role in ("replica", "failover", "single")]
        self.proxy.intercept = lambda request: response(status)
        eventually(lambda: all(condition(db) == name for db in copies))
        self.assert_write_names(copies[1], name)
        self.proxy.intercept = lambda request: None
        eventually(lambda: all(condition(db) is None for db in copies))

    def test_forbidden(self) -> None:
        self.assert_named_by_every_role("forbidden", 403)

    def test_payment_required(self) -> None:
        self.assert_named_by_every_role("payment_required", 402)

    def test_redirected(self) -> None:
        self.assert_named_by_every_role("redirected", 307)

    def test_rejected(self) -> None:
        self.assert_named_by_every_role("rejected", 400)

    def test_another_web_server(self) -> None:
        self.assert_named_by_every_role("no_server_identity", 200)

    def test_retrying(self) -> None:
        replica = self.copy("replica")
        self.proxy.intercept = lambda request: response(503)
        eventually(lambda: condition(replica) == "retrying")

    def test_a_proxy_that_removes_headers(self) -> None:
        replica = self.copy("replica")
        self.proxy.rewrite = lambda data: re.sub(rb"(?i)\r\n(ursula|stream)-", b"\r\nremoved-", data)
        with gate(self.writer):
            self.writer.execute("INSERT INTO t VALUES (1)")
        eventually(lambda: condition(replica) == "no_server_identity")

    def test_protocol_mismatch(self) -> None:
        polling, standby = self.copy("single"), self.copy("failover")
        self.proxy.rewrite = lambda data: re.sub(rb"(?i)ursula-protocol: \d+", b"ursula-protocol: 999", data)
        eventually(lambda: condition(polling) == "protocol_mismatch")
        self.assert_write_names(standby, "protocol_mismatch")

    def test_request_too_large(self) -> None:
        standby = self.copy("failover")
        self.proxy.intercept = reject_appends(413)
        self.assert_write_names(standby, "request_too_large")

    def test_a_rollback_names_the_condition(self) -> None:
        good = str(self.writer.status()["commits"]["acknowledged"])
        with gate(self.writer):
            self.writer.execute("INSERT INTO t VALUES (1)")
        self.proxy.intercept = reject_appends(402)
        command = ["highwater", "db", "rollback", self.proxied, "--commit", good, "--yes"]
        environment = {**os.environ, "HIGHWATER_TOKEN": TOKEN}
        result = subprocess.run(command, env=environment, text=True, capture_output=True, check=False)
        self.assertIn("nothing was rolled back, because of payment_required", result.stderr)
