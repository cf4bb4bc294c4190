#!/usr/bin/env python3
"""The main job, on real input: a Django project's database survives the loss of a server and of its own files.

A stock Django project writes through the Highwater extension to a cluster of three nodes. Halfway, the leader of its
stream is killed and its data deleted. Then the writer is killed, its files are deleted, and the database is restored
from the two remaining nodes. A rolling deploy, a failover behind nginx and an unchanged program under capture follow.
Ends with 1 if anything acknowledged is missing.

Some commits place an order with a job. The worker dies with the writer, and each restored order must get one receipt.
"""

import argparse
import importlib.util
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from deploy import RollingDeploy
from receipts import JOB_SETTINGS, Jobs, order_numbers

ROOT = Path(__file__).resolve().parent.parent
DATA = ROOT / "demo-data"
BUILT = Path(os.environ.get("DEMO_BUILT") or Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "debug")
BINARY = BUILT / "highwater"
EXTENSION = BUILT / f"libhighwater_sqlite.{'dylib' if sys.platform == 'darwin' else 'so'}"
DJANGO = "Django>=5.2,<5.3"
DJANGO_TASKS = "django-tasks>=0.12,<0.13"

# Seconds without a word from the writer after which it counts as stuck.
PATIENCE = 120


def say(text: str) -> None:
    print(f"demo: {text}", flush=True)


def run(*command: object, hint: str = "", **options: object) -> str:
    """Runs a program, returns its standard output, and ends the demonstration with its errors if it fails."""
    result = subprocess.run([str(part) for part in command], capture_output=True, text=True, **options)
    if result.returncode != 0:
        sys.exit(f"demo: {' '.join(map(str, command))} failed:\n{result.stdout}{result.stderr}{hint}")
    return result.stdout


def check_tools() -> None:
    """Says what to install or build before anything is begun."""
    if not hasattr(sqlite3.Connection, "enable_load_extension"):
        sys.exit(
            f"demo: {sys.executable} cannot load SQLite extensions (pyenv's and macOS's cannot). "
            "On Debian or Ubuntu: apt-get install python3 python3-venv, then run this with /usr/bin/python3"
        )
    if importlib.util.find_spec("ensurepip") is None or importlib.util.find_spec("venv") is None:
        sys.exit(f"demo: {sys.executable} cannot make environments. On Debian or Ubuntu: apt-get install python3-venv")
    for built in (BINARY, EXTENSION):
        if not built.exists():
            sys.exit(f"demo: {built} is not there; run `cargo build -p highwater -p highwater-sqlite`")


def end(process: subprocess.Popen) -> None:
    """Ends a process for certain, gently if it lets itself be."""
    process.terminate()
    try:
        process.wait(timeout=30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


class Cluster:
    """Three nodes on free loopback ports, for the time of a `with` block."""

    def __enter__(self) -> "Cluster":
        say("starting three nodes")
        command = [BINARY, "lab", "up", "--nodes", "3", "--port", "0", "--dir", DATA / "lab"]
        with (DATA / "lab.log").open("w") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        try:
            assert self.process.stdout is not None
            if not self.process.stdout.readline():
                sys.exit(f"demo: the cluster did not start:\n{(DATA / 'lab.log').read_text()}")
            self.urls = [node["url"] for node in json.loads(self.lab("status", "--json"))["nodes"]]
        except BaseException:
            end(self.process)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        end(self.process)

    def lab(self, *arguments: object) -> str:
        return run(BINARY, "lab", *arguments, "--dir", DATA / "lab")

    def wipe_leader(self) -> None:
        """The database's stream is the only one, so its group has the longest log."""
        groups = json.loads(self.lab("status", "--json"))["groups"]
        self.wiped = max(groups, key=lambda group: group["commit"])["leader"]
        self.lab("wipe", self.wiped)
        say(f"  killed node {self.wiped}, the leader of the stream, and deleted its data")

    def replace_wiped(self) -> None:
        self.lab("start", self.wiped)
        run(BINARY, "cluster", "status", "--wait", "--url", self.urls[self.wiped - 1])
        say(f"node {self.wiped} was rebuilt from the other two, and the cluster is healthy")

    def fail_over_queue(self) -> None:
        nodes = dict(os.environ, HIGHWATER_URL=self.urls[0], HIGHWATER_NODES=",".join(self.urls))
        jobs = [f"job-{number}" for number in range(21)]
        run(BINARY, "queue", "create", "jobs", "--dedup-window-seconds", 600, env=nodes)
        run(BINARY, "queue", "send", "jobs", "--lines", input="\n".join(jobs[:-1]), env=nodes)
        primary = json.loads(run(BINARY, "spool", "show", "default", "--json", env=nodes))["primary"]
        self.lab("kill", primary)
        begun = time.monotonic()
        say(f"queued {len(jobs) - 1} jobs on three copies, then killed their primary, node {primary}")
        run(BINARY, "queue", "send", "jobs", jobs[-1], "--dedup-key", jobs[-1], env=nodes)
        say(f"  the next send was acknowledged after {time.monotonic() - begun:.1f} s")
        done = run(BINARY, "queue", "work", "jobs", "--until-empty", "--", "sh", "-c", "cat; echo", env=nodes).split()
        if set(done) != set(jobs):
            sys.exit(f"demo: FAILED: the worker got {done}")
        say(f"  a worker processed all {len(jobs)} jobs")


def environment() -> Path:
    """A virtual environment with Django and the checkout's `highwater_db`; returns its Python."""
    venv = DATA / "venv"
    python = venv / "bin/python"
    # One that was left half made, or whose Python is gone, is made again.
    whole = python.exists() and subprocess.run([python, "-m", "pip", "--version"], capture_output=True).returncode == 0
    if not whole:
        say(f"making an environment with {DJANGO}")
        run(sys.executable, "-m", "venv", "--clear", venv)
    hint = "demo: Django comes from PyPI, which must be reachable for the first run"
    run(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", DJANGO, DJANGO_TASKS, "gunicorn", hint=hint)
    site = Path(run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip())
    (site / "highwater.pth").write_text(f"{ROOT / 'clients/python'}\n{ROOT / 'demo'}\n")
    return python


def project(python: Path, database: Path) -> tuple[Path, dict[str, str]]:
    """A project as `startproject` makes it, with nothing set but DATABASES and the settings of its jobs."""
    folder = DATA / "project"
    folder.mkdir()
    run(python, "-m", "django", "startproject", "shop", folder)
    with (folder / "shop/settings.py").open("a") as settings:
        settings.write(
            "\nimport os\n\nDATABASES = {'default': {'ENGINE': 'highwater_db.django', "
            "'NAME': os.environ['SHOP_DATABASE'], 'OPTIONS': {'url': os.environ['SHOP_URL']}}}\n"
        )
        settings.write(JOB_SETTINGS)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("HIGHWATER_", "PYTHON"))}
    variables = dict(
        inherited,
        DJANGO_SETTINGS_MODULE="shop.settings",
        HIGHWATER_EXTENSION=str(EXTENSION),
        SHOP_DATABASE=str(database),
    )
    return folder, variables


class Writer:
    """The application, for the time of a `with` block: what it said before it was killed."""

    def __init__(self, python: Path, folder: Path, variables: dict[str, str], writes: int) -> None:
        self.committed = self.synced = 0
        command = [python, ROOT / "demo/writer.py", str(sys.maxsize)]
        variables = dict(variables, PYTHONPATH=str(folder))
        self.errors = (DATA / "writer.log").open("w")
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=self.errors, text=True, env=variables)

    def __enter__(self) -> "Writer":
        return self

    def __exit__(self, *_: object) -> None:
        end(self.process)
        self.errors.close()

    def run_until(self, writes: int, halfway: Callable[[], None]) -> float:
        """Lets it write, kills it in the middle of the next commit, returns the seconds it took."""
        begun = time.monotonic()
        pool, fault = ThreadPoolExecutor(1), None
        for line in self.lines():
            self.take(line)
            if line == f"committed {writes // 2}\n":
                fault = pool.submit(halfway)
            if fault and fault.done():
                fault.result()
                # However long the fault took, some commits must be acknowledged after it.
                fault, writes = None, max(writes, self.committed + 200)
            if self.committed >= writes and not fault:
                break
            if line.startswith("committed") and self.committed % 500 == 0:
                say(f"  {self.committed} commits")
        seconds = time.monotonic() - begun
        self.process.send_signal(signal.SIGKILL)
        for line in self.lines():
            self.take(line)
        self.process.wait()
        if self.committed < writes:
            sys.exit(f"demo: the writer ended, or stood still, early:\n{(DATA / 'writer.log').read_text()}")
        return seconds

    def lines(self) -> Iterator[str]:
        """What it says, until it ends; one that falls silent is killed."""
        assert self.process.stdout is not None
        while True:
            watchdog = threading.Timer(PATIENCE, self.process.kill)
            watchdog.start()
            line = self.process.stdout.readline()
            watchdog.cancel()
            if not line:
                return
            yield line

    def take(self, line: str) -> None:
        what, number = line.split()
        setattr(self, what, int(number))


def delete(database: Path) -> None:
    database.unlink()
    shutil.rmtree(database.with_name(database.name + "-highwater"))


def users(database: Path) -> list[int]:
    """The numbers of the users in a database, read by the stock SQLite without the extension."""
    connection = sqlite3.connect(f"file:{database}?mode=ro", uri=True)
    check = connection.execute("PRAGMA integrity_check").fetchall()
    if check != [("ok",)]:
        sys.exit(f"demo: the restored database is damaged: {check}")
    rows = connection.execute("SELECT username FROM auth_user WHERE username LIKE 'user%'").fetchall()
    connection.close()
    return sorted(int(name.removeprefix("user")) for (name,) in rows)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="600 writes instead of 4,000")
    writes = 600 if parser.parse_args().quick else 4000
    check_tools()

    DATA.mkdir(exist_ok=True)
    for name in ("project", "lab", "app", "restored", "second"):
        shutil.rmtree(DATA / name, ignore_errors=True)
    (DATA / "app").mkdir()
    (DATA / "restored").mkdir()
    database, restored = DATA / "app/shop.db", DATA / "restored/shop.db"

    with ThreadPoolExecutor(1) as pool:
        python = pool.submit(environment)
        with Cluster() as cluster:
            return demonstrate(python.result(), cluster, database, restored, writes)


def demonstrate(python: Path, cluster: Cluster, database: Path, restored: Path, writes: int) -> int:
    url, nodes = f"{cluster.urls[0]}/v1/stream/demo/shop", ",".join(cluster.urls)
    folder, variables = project(python, database)
    variables.update(SHOP_URL=url, HIGHWATER_URL=cluster.urls[0], HIGHWATER_NODES=nodes)
    receipts = Jobs(BINARY, python, folder, variables, run, say)
    receipts.create_queue()
    say(f"binding {database.relative_to(ROOT)} to {url}")

    begun = time.monotonic()
    run(python, "manage.py", "migrate", "--run-syncdb", cwd=folder, env=variables)
    say(f"Django's migrations ran in {time.monotonic() - begun:.1f} s")

    say(f"writing {writes} commits through the ORM, every tenth with an order and its job, then SIGKILL")
    with receipts.worker(DATA / "worker.log"), Writer(python, folder, variables, writes) as writer:
        seconds = writer.run_until(writes, cluster.wipe_leader)
    say("the writer and the worker are dead; deleting the database, its log and everything else they left")
    delete(database)

    say(f"restoring it to {restored.relative_to(ROOT)} from the two remaining nodes")
    begun = time.monotonic()
    run(BINARY, "db", "restore", url, restored, "--nodes", nodes)
    restore_seconds = time.monotonic() - begun
    present = users(restored)
    passed = report(writer, seconds, present, restore_seconds)
    if not passed:
        say("FAILED: an acknowledged commit is missing, or the restored commits have a gap")
        return 1
    orders, processed = order_numbers(restored)
    continue_from(python, folder, variables, restored, url, len(present))
    with ThreadPoolExecutor(1) as pool:
        drained = pool.submit(receipts.drain, restored, len(orders))
        cluster.replace_wiped()
        drained.result()
    run(BINARY, "db", "restore", "--detached", url, DATA / "restored/check.db", env=variables)
    receipts.check(DATA / "restored/check.db", len(processed))
    deploy(python, dict(variables, PYTHONPATH=str(folder)), restored, url)
    cluster.fail_over_queue()
    failover = subprocess.Popen([python, ROOT / "demo/failover.py", BUILT, "--faults", "1" if writes < 1000 else "3"])
    try:
        if failover.wait() != 0:
            return 1
    finally:
        end(failover)
    say("a program with stock SQLite runs under `db exec --capture --gate`, and is killed and wiped under load")
    capture = subprocess.Popen([python, ROOT / "interop/applications/check.py", BUILT, "python", "wipe", "--wipes=2"])
    try:
        if capture.wait() != 0:
            return 1
    finally:
        end(capture)
    say("passed: nothing that was acknowledged was lost")
    return 0


def report(writer: Writer, seconds: float, present: list[int], restore_seconds: float) -> bool:
    """Prints what became of the commits; whether nothing acknowledged is missing, and none from the middle."""
    whole = present == list(range(1, len(present) + 1))
    lost_acknowledged = max(0, writer.synced - len(present))
    lost_unacknowledged = max(0, writer.committed - len(present)) - lost_acknowledged
    took = f"{seconds:.1f} s, {writer.committed / seconds:.0f} a second"
    rows = [
        ("committed", writer.committed, f"COMMIT had returned when the writer was killed; {took}"),
        ("acknowledged", writer.synced, "of these synced() had answered for"),
        ("restored", len(present), f"in {restore_seconds:.2f} s, PRAGMA integrity_check ok"),
        ("lost", lost_acknowledged, "acknowledged commits"),
        ("", lost_unacknowledged, "commits that were not acknowledged yet"),
    ]
    print()
    for name, count, meaning in rows:
        print(f"  {name:12} {count:6}  {meaning}")
    print(flush=True)
    return whole and lost_acknowledged == 0


def continue_from(
    python: Path, folder: Path, variables: dict[str, str], restored: Path, url: str, present: int
) -> None:
    """The application goes on at the new place, and its database equals its stream again."""
    script = (
        "from django.contrib.auth.models import User; from django.db import connection; "
        "User.objects.create(username='after-restore'); connection.synced(20); "
        "print(User.objects.count())"
    )
    variables = dict(variables, SHOP_DATABASE=str(restored))
    count = run(python, "manage.py", "shell", "-v", "0", "-c", script, cwd=folder, env=variables).split()[-1]
    if int(count) != present + 1:
        sys.exit(f"demo: the application counts {count} users after the restore, not {present + 1}")
    run(BINARY, "db", "verify", restored, url)
    say("the application went on from the restored file, and the file equals the stream")


def deploy(python: Path, variables: dict[str, str], first: Path, url: str) -> None:
    """Moves the application to a second machine and back while it writes, and checks a restore."""
    say("rolling deploy: the application moves to a second machine and back while it writes")
    rolling = RollingDeploy(BINARY, python, url, variables, say)
    rolling.run([first, DATA / "second/shop.db", first])
    copy = DATA / "second/check.db"
    run(BINARY, "db", "restore", "--detached", url, copy, env=variables)
    connection = sqlite3.connect(copy)
    rows = connection.execute("SELECT username FROM auth_user WHERE username LIKE 'customer%' ORDER BY id").fetchall()
    connection.close()
    if [name for (name,) in rows] != rolling.acknowledged:
        sys.exit(f"demo: FAILED: a restore holds {len(rows)} of {len(rolling.acknowledged)} acknowledged commits")
    say(f"  a restore holds all {len(rows)} commits that were acknowledged during the deploy")


def ended(number: int, _frame: object) -> None:
    """A signal unwinds the stack, so that every process that was started is ended."""
    sys.exit(f"\ndemo: stopped by {signal.Signals(number).name}, with everything it started; its files are in {DATA}")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, ended)
    signal.signal(signal.SIGINT, ended)
    sys.exit(main())
