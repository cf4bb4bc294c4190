"""A spool of three copies, one of them synchronous, loses its primary while a client sends."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from check import Trial
from scenes import StatusError, report, request, require, say
from services import wait_for

SPOOL = "/v1/spools/orders"
QUEUE = "/v1/queues/jobs"
# Acknowledged sends before the fault, and again after it.
SENDS = 50
RETRY_S = 120
# No lease expires during the demo, so only the change of primary can end one.
LEASE_S = 3600


class Client:
    def __init__(self, node: str) -> None:
        self.node = node
        self.acknowledged: set[str] = set()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Retries while the spool has no primary, or a write is unconfirmed."""
        deadline = time.monotonic() + RETRY_S
        while True:
            try:
                return request(method, self.node, path, body)
            except StatusError as error:
                if error.status not in (503, 504) or time.monotonic() > deadline:
                    raise
            time.sleep(0.1)

    def primary(self) -> int:
        """Waits until the spool has one, and all three copies."""
        spool: dict[str, Any] = {}

        def is_complete() -> bool:
            spool.update(self.call("GET", SPOOL))
            return spool["primary"] is not None and spool["haveCopies"] == 3

        wait_for("three copies of the spool", is_complete)
        return int(spool["primary"])

    def send(self, count: int) -> None:
        for _ in range(count):
            body = f"job-{len(self.acknowledged)}"
            # The dedup key makes a retry safe.
            self.call("POST", f"{QUEUE}/messages", {"body": body, "key": body})
            self.acknowledged.add(body)

    def receive(self, count: int, wait_s: int) -> Any:
        return self.call("POST", f"{QUEUE}/receive", {"max": count, "waitSeconds": wait_s})["messages"]

    def rejection_of(self, lease: str) -> StatusError:
        try:
            self.call("POST", f"{QUEUE}/ack", {"lease": lease})
        except StatusError as error:
            return error
        raise SystemExit("the new primary accepted a lease of the old one")

    def drain(self) -> set[str]:
        bodies: set[str] = set()
        while messages := self.receive(100, wait_s=0 if bodies >= self.acknowledged else 20):
            bodies.update(message["body"] for message in messages)
        return bodies


def show(trial: Trial) -> None:
    say("QUEUES: starting a new cluster, with a spool of three copies of which one is synchronous")
    trial.start_cluster()
    client = Client(trial.nodes[0])
    client.call("POST", "/v1/spools", {"name": "orders", "numReplicas": 3, "numSync": 1})
    client.call("PUT", QUEUE, {"spool": "orders", "leaseSeconds": LEASE_S, "dedupWindowSeconds": 3600})
    client.send(SENDS)
    [leased] = client.receive(1, wait_s=20)

    primary = client.primary()
    client.node = next(url for number, url in enumerate(trial.nodes, 1) if number != primary)
    before_kill = len(client.acknowledged)
    say(f"{before_kill} messages acknowledged, and {leased['body']} leased; killing the primary and deleting its data")
    with ThreadPoolExecutor(1) as pool:
        wipe = pool.submit(trial.lab, "wipe", str(primary))
        while not wipe.done():
            client.send(1)
        wipe.result()
    client.send(SENDS)

    say("settling the old lease at the new primary, and receiving every message")
    rejection = client.rejection_of(leased["lease"])
    received = client.drain()
    lost = client.acknowledged - received
    sent = len(client.acknowledged)
    report(
        ("acknowledged", sent, f"messages, {sent - before_kill} of them while node {primary} died or was down"),
        ("received", len(received), "from the other two nodes"),
        ("lost", len(lost), ""),
        ("old lease", rejection.status, json.loads(rejection.body)["code"]),
    )
    require(not lost, f"acknowledged messages are missing: {sorted(lost)[:10]}")
    require(received == client.acknowledged, "a message arrived that was never sent")
    require(rejection.status == 410, f"the old lease should get 410, but {rejection}")
