"""Runs the benchmarks behind docs/performance.md on one build, and finds figures in their output."""

import hashlib
import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BROKERS = ["nats-server", "rabbitmq-server", "redis-server"]
PEERS = [*BROKERS, "durable-streams-server", "haproxy", "litestream", "ursula", "weed", "wrk"]

# A script's path, or arguments of highwater-bench, and how often it runs.
RUNS = {
    "memory": ("cluster --only memory:", 1),
    "backlogs": ("backlogs --messages 2000000", 1),
    "idle": ("cluster --only 'idle: a new'", 1),
    "tenants": ("tenants --only '500 ' --seconds 10", 1),
    "failover": ("cluster --only failover", 1),
    "spool-failover": ("queues --only failover", 1),
    "pds": ("cluster --only PDS --seconds 2", 1),
    "latency": ("cluster --only latency --seconds 1", 3),
    "throughput": ("cluster --only throughput --seconds 2", 3),
    "ursula": ("cluster --only 'fsync = always' --seconds 1", 3),
    "sends": ("queues --only sends --seconds 1.5", 3),
    "replicated": ("queues --only replicated --seconds 1.5", 3),
    "batches": ("queues --only batches --seconds 1", 3),
    "jobs": ("queues --only jobs:", 1),
    "streams": ("streams --reuse --runs 10 --seconds 0.15 --only writer", 1),
    "sse": ("streams --seconds 1 --only SSE", 1),
    "databases": ("bench/peers/databases.py commits-normal commits-full four-writers commit-synced-p50", 1),
    "requests": ("bench/peers/databases.py open-insert-close", 1),
    "capture": ("bench/peers/capture.py commit-rate gated-write idle-cpu", 1),
    "gate": ("bench/peers/gate.py", 1),
    "bucket": ("bench/bucket/protect_bench.py kill ungated restore", 1),
    "loss": ("bench/bucket/offsite_bench.py loss", 1),
    "recovery": ("bench/bucket/recovery_bench.py", 1),
}

# The length of each load of a script.
SECONDS_PER_RUN = {"bucket": "15", "gate": "2"}
DEFAULT_SECONDS_PER_RUN = "1.5"


class Measurements:
    """The output is kept under a hash of the build, so an interrupted run continues and no two builds mix."""

    def __init__(self, built: Path) -> None:
        self.built = built
        contents = b"".join((built / name).read_bytes() for name in ["highwater", "libhighwater_sqlite.so"])
        self.folder = ROOT / "target/report" / hashlib.sha256(contents).hexdigest()[:12]
        self.folder.mkdir(parents=True, exist_ok=True)

    def run(self) -> None:
        if missing := [name for name in PEERS if not shutil.which(name)]:
            sys.exit(f"not on PATH: {', '.join(missing)}. bench/README.md says where to get them")
        for number, (name, (line, times)) in enumerate(RUNS.items(), 1):
            if (self.folder / name).exists():
                continue
            print(f"== {number} of {len(RUNS)}: {line}", flush=True)
            environment = {**os.environ, "SECONDS_PER_RUN": SECONDS_PER_RUN.get(name, DEFAULT_SECONDS_PER_RUN)}
            first, *rest = shlex.split(line)
            if first.endswith(".py"):
                command = [sys.executable, first, str(self.built), *rest]
            else:
                command = [str(self.built / "highwater-bench"), first, *rest]
            outputs = [subprocess.check_output(command, cwd=ROOT, env=environment, text=True) for _ in range(times)]
            (self.folder / name).write_text("".join(outputs))

    def figures(self, run: str, *labels: str) -> list[float]:
        """The numbers that directly follow the last label, wherever the labels occur in this order."""
        path = "".join(f"(?>.*?{re.escape(label)})" for label in labels)
        pattern = re.compile(path + r"[ |:]*(\d[\d,.]*)", re.DOTALL)
        text, found = (self.folder / run).read_text(), []
        while match := pattern.match(text):
            found.append(float(match[1].replace(",", "")))
            text = text[match.end() :]
        if len(found) < RUNS[run][1]:
            sys.exit(f"{self.folder / run} lacks a figure after {labels}. Remove that file to measure it again")
        return found

    def median(self, run: str, *labels: str) -> float:
        return statistics.median(self.figures(run, *labels))

    def worst(self, run: str, *labels: str) -> float:
        return max(self.figures(run, *labels))
