"""The rows of docs/performance.md."""

from dataclasses import dataclass

from measurements import Measurements

BROKERS = {
    "NATS": "sync_interval: always",
    "RabbitMQ": "confirms after fsync",
    "Redis": "appendfsync always",
}

SIDES = ["highwater", "litestream"]


@dataclass
class Row:
    name: str
    unit: str
    ours: float
    peer: str = ""
    theirs: float = 0

    def has_ratio(self) -> bool:
        return self.ours > 0 and self.theirs > 0

    def ratio(self) -> float:
        """Above 1 if Highwater is better. Only for a rate is more better."""
        return self.ours / self.theirs if self.unit == "/s" else self.theirs / self.ours


def bucket(m: Measurements) -> list[Row]:
    def beside_litestream(name: str, unit: str, *labels: str) -> Row:
        ours, theirs = (m.figures("bucket", f"{side}: {labels[0]}", *labels[1:])[0] for side in SIDES)
        return Row(name, unit, ours, "Litestream", theirs)

    return [
        # The blanks lead past the number of writes, to the column of figures.
        beside_litestream("Confirmed writes lost with the machine", "", "confirmed writes lost", "  "),
        Row("Wait of a write, at 2 a second", " ms", m.median("bucket", "at 2 a second, median ms")),
        Row("Wait of a write, at 100 a second", " ms", m.median("bucket", "at 100 a second, median ms")),
        Row("PUTs a minute with the gate", "", m.median("bucket", "a second, gated")),
        beside_litestream("PUTs a minute without it", "", "PUTs a minute at 100 a second, no gate"),
        beside_litestream("Restore of 100 MB", " s", "restore of", "in seconds"),
    ]


def gate(m: Measurements) -> list[Row]:
    def row(name: str, unit: str, *labels: str, peer: str = "HAProxy", side: str = "haproxy") -> Row:
        return Row(name, unit, m.median("gate", *labels, "gate"), peer, m.median("gate", *labels, side))

    return [
        row("Reads, 1 connection", "/s", "reads (", "1 at once"),
        row("Reads, 64 connections", "/s", "reads (", "64 at once"),
        row("Reads, 900 connections", "/s", "reads (", "900 at once"),
        row("Reads, a new connection for each", "/s", "a new connection for each"),
        row("Peak memory in those rows", " MiB", "peak memory"),
        row("Memory for each idle connection", " B", "idle (", "each"),
        row("Reads beside 100 writes a second", "/s", "64 readers"),
        row("Gated writes, 1 writer", "/s", "writes (", "1 at once", peer="No gate", side=" ungated"),
        row("Gated writes, 64 writers", "/s", "writes (", "64 at once", peer="No gate", side=" ungated"),
    ]


def beside_ursula(m: Measurements, name: str, unit: str, label: str) -> Row:
    ours, theirs = (m.median("ursula", f"| {side}, {label}") for side in ["highwater", "Ursula"])
    return Row(name, unit, ours, "Ursula", theirs)


def loss_window(m: Measurements) -> list[Row]:
    def lost(side: str) -> float:
        return m.median("loss", f"{side}: seconds lost, the worst of 4")

    litestream = "Litestream", lost("litestream")
    return [
        Row("Writes lost with the only node, by default", " s", lost("highwater-10s"), *litestream),
        Row("Writes lost with a backup interval of 1 s", " s", lost("highwater-1s"), *litestream),
        Row("Three nodes, when the uploading one dies", " s", m.median("recovery", "death, s")),
        Row("Three nodes, when it returns", " s", m.median("recovery", "return, s")),
        Row("Three nodes, in a rolling restart", " s", m.median("recovery", "rolling restart, s")),
        Row("Share of the data uploaded in that restart", " %", m.median("recovery", "% of the data")),
        Row("Share of the link that a restore uses", " %", 100 * m.median("recovery", "share of the link")),
    ]


def failover_gap(m: Measurements) -> list[Row]:
    return [
        Row("Streams, a node is killed", " s", m.worst("failover", "killed: longest gap of 64 writers, s")),
        beside_ursula(m, "Streams, a node is killed under full load, median", " s", "longest gap after a kill"),
        Row("Streams, a node goes silent", " s", m.worst("failover", "paused: longest gap of 64 writers")),
        Row("Queues, the primary is killed", " s", m.worst("spool-failover", "next 201, s")),
        Row("Queues, a planned handover of 2 million messages", " s", m.worst("backlogs", "of the sender, s")),
        Row("PDS, the leader is killed", " s", m.worst("pds", "longest write gap, s")),
    ]


def latency(m: Measurements) -> list[Row]:
    synced, waited = (m.median("databases", "synced-p50", side) / 1e3 for side in ["highwater", "litestream"])
    gated, held = (m.median("capture", "gated-write", "=NORMAL", side) for side in ["capture", "litestream"])
    event, peer_event = (m.median("sse", server) / 1e3 for server in [f"{m.built}/highwater", "streams-server"])
    return [
        Row("Slowest append beside that handover", " ms", m.worst("backlogs", "slowest stream append, ms")),
        Row("Slowest PDS write beside a 50 MiB upload", " ms", m.worst("pds", "their slowest write")),
        Row("Append on one node, median", " ms", m.median("latency", "one node, p50") / 1e3),
        Row("Append on three nodes, median", " ms", m.median("latency", "at the leader, p50") / 1e3),
        Row("Commit and wait for replication, median", " ms", synced, "Litestream", waited),
        Row("HTTP write behind the capture gate, median", " ms", gated, "Litestream", held),
        Row("Event to 1,000 SSE readers, p99", " ms", event, "durable-streams", peer_event),
    ]


def idle_cost(m: Measurements) -> list[Row]:
    cpu, traffic = m.median("idle", "% of a core"), m.median("idle", "kB/s")
    capture, litestream = (m.median("capture", "idle-cpu", side) for side in ["capture", "litestream"])
    return [
        Row("Idle CPU of one node of three", " %", cpu, "NATS", cpu / m.median("idle", "CPU / NATS")),
        Row("Idle traffic of three nodes", " kB/s", traffic, "NATS", traffic / m.median("idle", "replicated streams")),
        Row("Idle CPU of capture", " %", capture, "Litestream", litestream),
        Row("Idle CPU of a node with 5,000 queues", " %", m.median("backlogs", "CPU, % of a core")),
        Row("CPU of 500 open databases, beyond stock SQLite", " %", m.median("tenants", "for each 500")),
        Row("Memory for each of them", " kB", m.median("tenants", "memory in KB, each")),
    ]


def databases(m: Measurements) -> list[Row]:
    rows = []
    for name, side, run, *labels in [
        ("Commits, `NORMAL`", "highwater", "databases", "commits-normal"),
        ("Commits, `FULL`", "highwater", "databases", "commits-full"),
        ("Commits of four processes, `NORMAL`", "highwater", "databases", "four-writers"),
        ("Open, insert and close, `FULL`", "highwater", "requests", "open-insert-close"),
        ("Captured commits, `NORMAL`", "capture", "capture", "commit-rate", "=NORMAL"),
        ("Captured commits, `FULL`", "capture", "capture", "commit-rate", "=FULL"),
    ]:
        for peer, label in [("Stock SQLite", "stock"), ("Litestream", "litestream")]:
            rows.append(Row(name, "/s", m.median(run, *labels, side), peer, m.median(run, *labels, label)))
    return rows


def queues(m: Measurements) -> list[Row]:
    rows = [
        Row(f"Sends, {load}", "/s", m.median("sends", load), peer, m.median("sends", load, label))
        for load in ["64 connections", "256 connections"]
        for peer, label in BROKERS.items()
    ]
    ours, nats = (m.median("replicated", label) for label in ["at the primary", "at the leader"])
    return [
        *rows,
        Row("Sends to three copies, 64 connections", "/s", ours, "NATS", nats),
        Row("Messages in batches of 100", "/s", m.median("batches", "| messages/s")),
        Row("Python jobs", "/s", m.median("jobs", "highwater, 16 threads"), "RQ", m.median("jobs", "16 processes")),
        Row("Node.js jobs", "/s", m.median("jobs", "node jobs", "| highwater"), "BullMQ", m.median("jobs", "BullMQ")),
    ]


def streams(m: Measurements) -> list[Row]:
    rows = []
    for load in ["1 writer", "64 writers, 256 B", "256 writers", "64 writers on one stream", "64 writers, 16 KiB"]:
        ours = m.median("streams", f"| {load} | {m.built}/highwater")
        theirs = m.median("streams", f"| {load} | durable-streams-server")
        rows.append(Row(f"Appends, {load}", "/s", ours, "durable-streams", theirs))
    return [
        *rows,
        beside_ursula(m, "Three nodes, 1 writer", "/s", "1 writer"),
        beside_ursula(m, "Three nodes, 64 writers", "/s", "64 writers"),
        beside_ursula(m, "Three nodes, 256 writers", "/s", "256 writers"),
        beside_ursula(m, "Three nodes, 64 writers on one stream", "/s", "one stream, 64 writers"),
        beside_ursula(m, "Peak memory of a node in those rows", " MiB", "highest peak of a node"),
        Row("Three nodes, 64 writers spread over them", "/s", m.median("throughput", "spread over all nodes")),
        Row("PDS posts, 64 clients", "/s", m.median("pds", "| one node")),
        Row("PDS posts on three nodes", "/s", m.median("pds", "spread over all nodes")),
    ]


def footprint(m: Measurements) -> list[Row]:
    shared, distinct = m.figures("backlogs", "resident memory, MiB")
    return [
        Row("Memory with 2 million messages in 1,000 groups", " MiB", shared),
        Row("The same, each in a group of its own", " MiB", distinct),
        Row("Restart with that backlog", " s", m.worst("backlogs", "restart after a kill")),
        Row("Disk kept by 1 MB of dead letters", " MB", m.median("backlogs", "a minute later, MB")),
        Row("Peak with 32 appends of 8 MiB, `memory` at 512 MiB", " MiB", m.worst("memory", "highest peak, MiB")),
    ]


TABLES = [bucket, gate, loss_window, failover_gap, latency, idle_cost, databases, queues, streams, footprint]
