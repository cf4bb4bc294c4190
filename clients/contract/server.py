"""Plays the faulty nodes of `cases.toml` for one queue client.

It prints the cases with their URLs as one line of JSON, and reads the client's outcomes, by case, as another. It then
exits with an error that lists the differences, if there are any.
"""

import itertools
import json
import socket
import sys
import threading
import time
import tomllib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ROUND = {"call": "send", "count": 1, "bytes": 1, "key": None, "cancel_ms": None}
COUNTS = ["ready", "delayed", "leased", "dead", "bytes", "oldestReadySeconds", "sent", "acked", "waitingWrites"]
NUMBERS = ["leaseSeconds", "retentionSeconds", "delaySeconds", "maxAttempts", "dedupWindowSeconds"]
QUEUE = {"name": "q", "spool": "default", "ordered": False, "stats": dict.fromkeys(COUNTS, 0)}
# Below the clients' own timeouts.
WAIT_SECONDS = 8


class Case:
    def __init__(self, row: Json) -> None:
        self.row = row
        self.arrivals: list[float] = []
        self.stored: list[Json] = []
        self.receive_ids: set[str] = set()
        self.second_request = threading.Event()
        self.batch_rejected = False
        self.hanging: list[threading.Event] = []
        self.nodes = [Node(self, script) for script in row["nodes"]]

    def describe(self) -> Json:
        return {
            "urls": [f"http://127.0.0.1:{node.server_address[1]}" for node in self.nodes],
            "retry_ms": self.row.get("retry_ms", 30_000),
            "rounds": [ROUND | given for given in self.row.get("rounds", [{}])],
        }

    def differences(self, rounds: list[list[str]]) -> list[str]:
        seen = {
            "outcomes": [" and ".join(sorted(set(outcomes))) for outcomes in rounds],
            "posts": len(self.arrivals),
            "stored": len(self.stored),
            "batch_rejected": self.batch_rejected,
            "disconnects": all(closed.wait(WAIT_SECONDS / 2) for closed in self.hanging),
        }
        found = [f"{name} is {value}" for name, value in seen.items() if self.row.get(name, value) != value]
        for earlier, later in itertools.pairwise(sorted(self.arrivals)):
            if (later - earlier) * 1000 < self.row.get("gap_ms", 0):
                found.append(f"a retry came after {later - earlier:.3f} s")
        span_ms = (max(self.arrivals, default=0) - min(self.arrivals, default=0)) * 1000
        if span_ms > self.row.get("span_ms", span_ms):
            found.append(f"the last request came {span_ms:.0f} ms after the first")
        if len(self.receive_ids) > 1:
            found.append("a repeated receive changed its ID")
        return found


class Node(ThreadingHTTPServer):
    request_queue_size = 512

    def __init__(self, case: Case, script: list[str]) -> None:
        super().__init__(("127.0.0.1", 0), Handler, bind_and_activate=False)
        self.case = case
        self.script = itertools.chain(script, itertools.repeat(script[-1]))
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        self.server_bind()
        if script != ["refuse"]:
            self.server_activate()
            threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Node

    def do_GET(self) -> None:
        self.respond(200, QUEUE | dict.fromkeys(NUMBERS, 600))

    def do_POST(self) -> None:
        case = self.server.case
        fault, *details = next(self.server.script).split()
        case.arrivals.append(time.monotonic())
        if len(case.arrivals) > 1:
            case.second_request.set()
        request = self.read(pause_seconds=0.05 if fault == "slow" else 0)
        time.sleep(case.row.get("latency_ms", 0) / 1000)
        if fault == "hang":
            closed = threading.Event()
            case.hanging.append(closed)
            try:
                self.rfile.read(1)
            finally:
                closed.set()
        elif fault == "proxy":
            self.respond(503, "Service Unavailable")
        elif fault.isdecimal():
            self.reject(int(fault), *details)
        elif fault == "meet" and not case.second_request.wait(WAIT_SECONDS):
            self.reject(409, "sent_one_at_a_time")
        elif fault == "singly" and len(request.get("messages", [])) > 1:
            case.batch_rejected = True
            self.reject(409, "conflict")
        else:
            if fault == "singly" and not case.batch_rejected:
                # Other calls gather into a batch meanwhile.
                time.sleep(0.5)
            response = self.execute(request)
            if fault != "drop":
                self.respond(200, response)

    def read(self, pause_seconds: float) -> Json:
        left, parts = int(self.headers["Content-Length"]), []
        while part := self.rfile.read(min(left, 65_536)):
            parts.append(part)
            left -= len(part)
            time.sleep(pause_seconds)
        return dict(json.loads(b"".join(parts)))

    def execute(self, request: Json) -> Json:
        if self.path.endswith("/receive"):
            self.server.case.receive_ids.add(request["receiveId"])
            return {"messages": []}
        if self.path.endswith(("/ack", "/settle")):
            return {"results": [{"status": 204}]}
        messages = request.get("messages", [request])
        self.server.case.stored.extend(messages)
        return {"id": "1", "ids": ["1"] * len(messages), "duplicates": [False] * len(messages)}

    def reject(self, status: int, code: str, retry_after: str = "") -> None:
        self.respond(status, {"status": status, "code": code, "detail": code, "requestId": "1"}, retry_after)

    def respond(self, status: int, value: object, retry_after: str = "") -> None:
        body = json.dumps(value).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        if retry_after:
            self.send_header("Retry-After", retry_after)
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    table = tomllib.loads(Path(__file__).with_name("cases.toml").read_text())
    cases = {name: Case(row) for name, row in table.items()}
    print(json.dumps({name: case.describe() for name, case in cases.items()}), flush=True)
    outcomes = json.loads(sys.stdin.readline())
    failures = [f"{name}: {text}" for name, case in cases.items() for text in case.differences(outcomes[name])]
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
