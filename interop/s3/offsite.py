"""Backs Django orders, their jobs and a PDS up to SeaweedFS, deletes the server's files, and restores them.

Usage: offsite.py DIRECTORY, which holds highwater with the feature s3, and the extension. Needs Django and `weed`.
"""

import json
import os
import shutil
import signal
import sqlite3
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.request import Request, urlopen

from services import CURL, SECRET, Seaweed, Server, get, run, running, wait_for

ROOT = Path(__file__).resolve().parents[2]
SHOP = [sys.executable, str(Path(__file__).with_name("offsite_shop.py"))]
COLLECTION = "com.example.note"


def check(holds: bool, what: str) -> None:
    if not holds:
        sys.exit(f"offsite: FAILED: {what}")
    print(f"offsite: {what}", flush=True)


def check_refused(server: Server, words: str, bucket: str, **variables: str) -> None:
    try:
        outcome = server.run(*server.serve, f"--offsite={bucket}", server.key, **variables)
    except RuntimeError as error:
        outcome = str(error)
    check(words in outcome and not server.data.exists(), f"no start: {outcome.split('highwater: ')[-1].strip()}")


def write_note(server: Server, account: dict[str, str], key: str) -> None:
    body = {"repo": account["did"], "collection": COLLECTION, "rkey": key, "record": {"$type": COLLECTION}}
    headers = {"authorization": f"Bearer {account['accessJwt']}", "content-type": "application/json"}
    urlopen(Request(f"{server.url}/xrpc/com.atproto.repo.putRecord", json.dumps(body).encode(), headers)).close()


def queue_stats(server: Server) -> dict[str, int]:
    return dict(json.loads(get(f"{server.url}/v1/queues/receipts"))["stats"])


def match_orders(server: Server, database: Path) -> list[int]:
    """Runs the remaining jobs, and returns the orders, which are times in microseconds."""
    server.run("db", "push", database)
    while any(queue_stats(server)[state] for state in ("ready", "leased", "delayed")):
        run(*SHOP, database, "highwater_worker", "--until-empty")
    copy = database.with_suffix(".copy")
    server.run("db", "restore", "--detached", "shop/main", copy)
    with closing(sqlite3.connect(copy)) as db:
        orders = [number for (number,) in db.execute("SELECT number FROM orders_order ORDER BY 1")]
        receipts = [number for (number,) in db.execute("SELECT order_number FROM orders_receipt ORDER BY 1")]
    check(bool(orders) and orders == receipts, f"{database.name}: {len(orders)} orders, {len(receipts)} receipts")
    return orders


def survive_outage(server: Server, store: Seaweed) -> None:
    """The bucket hangs for longer than the server's retention of ten seconds."""
    sent = queue_stats(server)["sent"]
    store.process.send_signal(signal.SIGSTOP)
    wait_for("the problem", lambda: "offsite_behind" in get(f"{server.url}/v1/admin/problems"))
    lag_s = server.status()["lag_ms"] / 1000
    check(lag_s > 10 and queue_stats(server)["sent"] > sent, f"orders continue while the bucket is {lag_s} s behind")
    store.process.send_signal(signal.SIGCONT)
    wait_for("the end of the problem", lambda: server.run("status"))


def main(built: Path, folder: Path, processes: ExitStack) -> None:
    store = Seaweed(folder, processes)
    store.create("backups")
    server = Server(built, folder / "server", "s3://backups/shop")
    os.environ.update(HIGHWATER_URL=server.url, HIGHWATER_EXTENSION=str(built / "libhighwater_sqlite"))
    os.environ["PYTHONPATH"] = f"{ROOT}/clients/python:{ROOT}/demo"
    check_refused(server, "bucket does not exist", "s3://misspelled/shop")
    check_refused(server, "AWS_ACCESS_KEY_ID", server.bucket, AWS_ACCESS_KEY_ID="wrong")
    check_refused(server, "AWS_SECRET_ACCESS_KEY", server.bucket, AWS_SECRET_ACCESS_KEY="wrong")

    survivor = folder / "survivor.db"
    with server.running(*server.offsite, "--offsite-keep=10s") as process:
        server.run("queue", "create", "receipts", "--lease-seconds", "2")
        account = json.loads(server.run("pds", "account", "create", "--json"))
        write_note(server, account, "before-the-loss")
        run(*SHOP, survivor, "migrate", "--run-syncdb")
        with running(folder / "shop.log", *SHOP, survivor):
            with running(folder / "worker.log", *SHOP, survivor, "highwater_worker"):
                wait_for("orders", lambda: queue_stats(server)["sent"] > 50)
                survive_outage(server, store)
            # The last jobs have not run when the server is lost, and the application goes on without it.
            time.sleep(16)
            process.kill()
            lost_at = time.time()
            time.sleep(30)
    shutil.rmtree(server.data)
    check_refused(server, "highwater restore", server.bucket)
    run(*CURL, "--remote-name-all", "--create-dirs", "--output-dir", folder / "objects", *store.objects("backups"))
    is_hidden = all(b"before-the-loss" not in path.read_bytes() for path in (folder / "objects").iterdir())
    check(is_hidden and SECRET not in server.log.read_text(), "no object shows data, and no log line the secret")
    server.run("backup", "verify", server.bucket, server.key)

    server.restore()
    with server.running():
        server.run("db", "restore", "shop/main", folder / "restored.db")
        restored = match_orders(server, folder / "restored.db")
        print(f"offsite: the restore lacks the last {lost_at - restored[-1] / 1e6:.1f} s of orders")
        write_note(server, account, "after-the-loss")
        notes = get(f"{server.url}/xrpc/com.atproto.repo.listRecords?repo={account['did']}&collection={COLLECTION}")
        check(len(json.loads(notes)["records"]) == 2, "the PDS has its record, and takes another")

    shutil.rmtree(server.data)
    server.restore()
    with server.running(*server.offsite):
        server.run("db", "rejoin", survivor)
        check(match_orders(server, survivor)[-1] / 1e6 > lost_at, "the surviving file brought its newer orders")
        server.catch_up()
        requests = store.requests("backups")
        time.sleep(25)
        idle_requests = store.requests("backups") - requests
        check(requests > 0 and idle_requests <= 1, "an idle server only looks for another writer, every 40 s")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        main(Path(sys.argv[1]).resolve(), Path(temporary), stack)
