"""A PDS restarts, and is then restored from a backup, while `highwater pds follow` verifies its firehose."""

import json
import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from machines import reserve_port
from scenes import report, request, require, say
from services import run, running, wait_for

COLLECTION = "com.example.note"
BACKED_UP_RECORDS = 3


class Pds:
    """A server with one account, and a consumer that reconnects with its cursor, as a relay does."""

    def __init__(self, highwater: Path, folder: Path, cleanup: ExitStack) -> None:
        self.highwater = highwater
        self.folder = folder
        self.cleanup = cleanup
        self.data = folder / "data"
        self.address = f"127.0.0.1:{reserve_port()}"
        self.url = f"http://{self.address}"
        self.start()
        self.account = json.loads(self.command("pds", "account", "create", "--handle=bot", "--json"))
        self.consumer_log = folder / "consumer.log"
        follow = ["pds", "follow", f"--url={self.url}", "--cursor=0", "--timeout-s=0", "--json"]
        cleanup.enter_context(running(self.consumer_log, highwater, *follow))

    def command(self, *arguments: str | Path) -> str:
        return run(self.highwater, *arguments, HIGHWATER_URL=self.url)

    def status(self) -> Any:
        return json.loads(self.command("pds", "status", "--json"))

    def start(self) -> None:
        serve = ["serve", f"--data={self.data}", f"--listen={self.address}"]
        self.server = self.cleanup.enter_context(running(self.folder / "server.log", self.highwater, *serve))
        wait_for("the PDS", lambda: self.status()["serving"])

    def stop(self) -> None:
        self.server.terminate()
        require(self.server.wait(60) == 0, "the server did not stop cleanly")

    def events(self) -> list[Any]:
        """The log also has notices of reconnections, and its last line may be incomplete."""
        lines = self.consumer_log.read_text().split("\n")[:-1]
        return [json.loads(line) for line in lines if line.startswith("{")]

    def await_event(self, kind: str, revision: str) -> None:
        def has_arrived() -> bool:
            return any(event["event"] == kind and event["rev"] == revision for event in self.events())

        wait_for(f"the consumer to report `{kind}` at revision {revision}", has_arrived)

    def query(self, method: str) -> Any:
        return request("GET", self.url, f"/xrpc/com.atproto.{method}")

    def revision(self) -> str:
        return str(self.query(f"sync.getLatestCommit?did={self.account['did']}")["rev"])

    def records(self) -> Any:
        return self.query(f"repo.listRecords?repo={self.account['did']}&collection={COLLECTION}")["records"]

    def write(self, text: str) -> None:
        """Returns once the consumer has applied the commit."""
        body = {"repo": self.account["did"], "collection": COLLECTION, "record": {"$type": COLLECTION, "text": text}}
        created = request("POST", self.url, "/xrpc/com.atproto.repo.createRecord", body, self.account["accessJwt"])
        self.await_event("commit", created["commit"]["rev"])


def show(highwater: Path, folder: Path, cleanup: ExitStack) -> None:
    say("PDS: starting a server with one account, and a consumer of its firehose")
    pds = Pds(highwater, folder, cleanup)
    for number in range(BACKED_UP_RECORDS):
        pds.write(f"note {number}")
    backed_up = pds.records()
    require(len(backed_up) == BACKED_UP_RECORDS, f"the PDS lists other records than were written: {backed_up}")
    pds.command("pds", "backup", folder / "backup")

    say(f"{len(backed_up)} records backed up; restarting the server, and writing one more")
    seen = len(pds.events())
    pds.stop()
    pds.start()
    # The firehose is ordered, so any event of the restart arrives before this commit.
    pds.write("not in the backup")
    restart_events = pds.events()[seen:-1]
    require(not restart_events, f"the restart sent events: {restart_events}")
    old_records, old_revision = pds.records(), pds.revision()

    say("deleting the PDS's data, and restoring the backup")
    pds.stop()
    shutil.rmtree(pds.data / "pds")
    pds.command("pds", "restore", folder / "backup", f"--data={pds.data}")
    pds.start()
    wait_for("the end of the restore", lambda: pds.status()["restore"]["done"])
    records, revision = pds.records(), pds.revision()
    require(records == backed_up, f"the restored records differ from the backup: {records}")
    require(revision > old_revision, f"revision {revision} is not newer than {old_revision}")
    pds.await_event("resynchronized", revision)
    # The consumer applies a commit only to the tree that it names, so this proves that it holds the restored records.
    pds.write("after the restore")
    violations = [event for event in pds.events() if event["event"] == "violation"]
    require(not violations, f"the consumer found protocol violations: {violations}")
    report(
        ("restart", len(restart_events), "events sent"),
        ("before", len(old_records), f"records, with the consumer at revision {old_revision}"),
        ("restored", len(records), f"records, which the consumer fetched at the newer revision {revision}"),
    )
