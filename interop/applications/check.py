"""Runs unchanged programs under `highwater protect --gate`, and destroys their machines under load.

After each fault, the program itself must find every write that a client saw confirmed.
"""

import argparse
import json
import os
import shutil
import signal
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, nullcontext
from itertools import count, product
from pathlib import Path
from typing import Any

sys.path += [str(Path(__file__).resolve().parents[2] / folder) for folder in ("demo", "interop/s3")]

import busy_stores
from file_programs import FILE_PROGRAMS
from machines import Link, Processes, reserve_port
from programs import PROGRAMS, SETTLE_S, Program
from services import Seaweed, run, running, wait_for

ALL_PROGRAMS = PROGRAMS | FILE_PROGRAMS
STREAM = "/v1/stream/apps/app"
WIPES = 3
CLIENTS = 3
# Keeps the clients from taking all the CPU time.
CLIENT_PAUSE_S = 0.01
BUCKETS = count()


class Trial:
    """One program in one scenario, with servers or a bucket of its own."""

    def __init__(self, program: Program, options: argparse.Namespace, folder: Path, cleanup: ExitStack) -> None:
        self.program = program
        self.options = options
        self.folder = folder
        self.cleanup = cleanup
        self.highwater: Path = options.built.resolve() / "highwater"
        self.nodes: list[str] = []
        self.store: Seaweed | None = options.store
        self.bucket = f"trial-{next(BUCKETS)}"
        self.numbers = count()
        self.confirmed: list[str] = []
        self.missing: set[str] = set()
        # Writes that a restore has undone.
        self.undone: set[str] = set()
        # `protect` runs beside the program, on its whole directory.
        self.is_sidecar = False
        # Restored settings name the port and the directory, so every machine has the same.
        self.fixed_port = reserve_port() if program.needs_files else None
        program.home = folder / "clients"
        program.home.mkdir()

    def protected(self, file: Path) -> Path:
        return file.parent if self.is_sidecar else self.program.protected(file)

    def connection(self, link: Link | None = None) -> tuple[str, dict[str, str]]:
        """The database's URL, and the environment that reaches it."""
        nodes = [link.url] if link else self.nodes
        if self.store is None:
            return nodes[0] + STREAM, {"HIGHWATER_NODES": ",".join(nodes)}
        settings = {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
        return f"s3://{self.bucket}/app", settings | {"AWS_ENDPOINT_URL": nodes[0]}

    def start_server(self) -> int:
        """Starts a server, or creates the bucket. Returns its port."""
        if self.store is not None:
            self.store.create(self.bucket)
            self.nodes = [self.store.url]
            return int(self.store.url.rsplit(":", 1)[1])
        port = reserve_port()
        serve = ["serve", f"--data={self.folder}/server", f"--listen=127.0.0.1:{port}"]
        self.cleanup.enter_context(running(self.folder / "server.log", self.highwater, *serve))
        self.nodes = [f"http://127.0.0.1:{port}"]
        run(self.highwater, "health", "--wait=60", "--url", self.nodes[0])
        return port

    def start_cluster(self) -> None:
        log = self.folder / "lab.log"
        up = ["lab", "up", "--nodes=3", "--port=0", f"--dir={self.folder}/lab"]
        lab = self.cleanup.enter_context(running(log, self.highwater, *up))
        self.cleanup.callback(lab.wait, 60)
        self.cleanup.callback(lab.terminate)
        wait_for("the cluster", lambda: "lab is ready" in log.read_text())
        self.nodes = [node["url"] for node in self.lab_status()["nodes"]]

    def lab(self, *arguments: str) -> str:
        return run(self.highwater, "lab", *arguments, f"--dir={self.folder}/lab")

    def lab_status(self) -> Any:
        return json.loads(self.lab("status", "--json"))

    def wipe_leader(self) -> int:
        """Kills the node that leads the database's stream, deletes its data, and returns its number."""
        leader = 0

        def has_leader() -> bool:
            nonlocal leader
            # The database's stream is the only one, so its group has the longest log.
            groups: list[dict[str, Any]] = self.lab_status()["groups"]
            group = max(groups, key=lambda group: group["commit"], default={})
            leader = group.get("leader") or 0
            return leader != 0

        wait_for("a leader", has_leader)
        self.lab("wipe", str(leader))
        return leader

    def check_restore(self) -> None:
        restored = self.folder / "restored"
        restored.mkdir()
        target = self.protected(restored / "app.db")
        url, settings = self.connection()
        run(self.highwater, "db", "restore", "--detached", url, target, **settings)
        for copy in restored.rglob("*.db"):
            with closing(sqlite3.connect(copy)) as db:
                if (found := db.execute("PRAGMA integrity_check").fetchall()) != [("ok",)]:
                    sys.exit(f"the restored database is corrupt: {found}")


class Instance(Processes):
    """The program on a machine, whose disk is the directory `name`."""

    def __init__(self, trial: Trial, name: str, link: Link | None = None) -> None:
        self.trial = trial
        self.disk = trial.folder / ("machine" if trial.program.needs_files else name)
        self.disk.mkdir(exist_ok=True)
        self.confirmed: list[str] = []
        self.errors: list[Exception] = []
        url, settings = trial.connection(link)
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.disk), **settings}
        super().__init__(trial.folder / f"{name}.log", environment)
        trial.cleanup.callback(self.kill)
        self.start(url)

    def start(self, url: str) -> None:
        trial, program, file = self.trial, self.trial.program, self.disk / "app.db"
        gate_port, own_port = reserve_port(), trial.fixed_port or reserve_port()
        self.port = own_port if trial.options.without_gate else gate_port
        is_first = not trial.confirmed
        if is_first:
            program.before_first_start(file)
        self.gate_port = gate_port
        self.command = program.command(file, own_port)
        capture = ["protect", f"--gate=127.0.0.1:{gate_port}=127.0.0.1:{own_port}", url, trial.protected(file)]
        if program.needs_files and not trial.options.without_files:
            capture.append("--files")
        child = [] if trial.is_sidecar else ["--", *self.command]
        self.process = self.spawn(*program.launcher(self.disk), trial.highwater, *capture, *child)
        if trial.is_sidecar:
            self.wait_for("protect", lambda: "capturing the databases" in self.log.read_text())
            self.spawn(*program.launcher(self.disk), *self.command)
        self.await_program()
        if is_first:
            program.after_first_start(file, gate_port)

    def await_program(self) -> None:
        def is_ready() -> bool:
            self.trial.program.ping(self.gate_port)
            return True

        self.wait_for("the program", is_ready)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Its sidecar keeps running."""
        os.killpg(self.running[-1].pid, signal.SIGTERM)
        self.running[-1].wait(60)
        time.sleep(SETTLE_S)
        yield
        self.spawn(*self.trial.program.launcher(self.disk), *self.command)
        self.await_program()

    def wait_for(self, what: str, holds: Callable[[], object]) -> None:
        wait_for(what, lambda: self.process.poll() is not None or holds())
        if self.process.poll() is not None:
            sys.exit(f"protect ended with {self.process.returncode}:\n{self.log.read_text()[-1500:]}")

    @contextmanager
    def under_load(self) -> Iterator[None]:
        stopped = threading.Event()

        def client() -> None:
            while not stopped.wait(CLIENT_PAUSE_S):
                key = f"key-{next(self.trial.numbers)}"
                try:
                    self.trial.program.write(self.port, key)
                except (OSError, RuntimeError) as error:
                    self.errors.append(error)
                else:
                    self.confirmed.append(key)
                    self.trial.confirmed.append(key)

        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(client) for _ in range(CLIENTS)]
            try:
                self.confirm_writes()
                yield
            finally:
                stopped.set()
        for finished in clients:
            finished.result()

    def confirm_writes(self) -> None:
        """No request may fail meanwhile."""
        wanted = len(self.confirmed) + self.trial.options.writes
        self.wait_for("confirmed writes", lambda: self.errors or len(self.confirmed) >= wanted)
        if self.errors:
            sys.exit(f"a write failed: {self.errors[0]!r}")

    def wipe(self) -> None:
        def is_deleted() -> bool:
            shutil.rmtree(self.disk)
            return True

        self.kill()
        # A dying child may still create a file.
        wait_for("the deletion of the files", is_deleted)

    def verify(self) -> None:
        trial = self.trial
        absent = trial.program.missing(self.port, set(trial.confirmed))
        trial.missing |= absent - trial.undone
        if returned := trial.undone - absent:
            sys.exit(f"writes that the restore undid are back: {sorted(returned)[:10]}")


def wipe(trial: Trial) -> None:
    """Every other machine loses its network first, so that it dies with commits that the server lacks."""
    server_port = trial.start_server()
    for number in range(trial.options.wipes or WIPES):
        link = Link(server_port)
        instance = Instance(trial, f"machine-{number}", link)
        instance.verify()
        with instance.under_load():
            if number % 2 == 0:
                link.up.clear()
                time.sleep(0.5)
            instance.wipe()


def restart(trial: Trial) -> None:
    """The program is killed but keeps its files. Its next run is wiped."""
    trial.start_server()
    for end in (Instance.kill, Instance.wipe):
        instance = Instance(trial, "machine")
        instance.verify()
        with instance.under_load():
            end(instance)


def kill(trial: Trial) -> None:
    """Nothing is wiped, which shows what the program itself survives."""
    trial.start_server()
    instance = Instance(trial, "machine")
    with instance.under_load():
        instance.kill()


def cluster(trial: Trial) -> None:
    """The stream's leader loses its disk, and then the program does."""
    trial.start_cluster()
    instance = Instance(trial, "machine")
    with instance.under_load():
        trial.wipe_leader()
        instance.confirm_writes()
        instance.wipe()


def deploy(trial: Trial) -> None:
    """A second machine starts while the first takes writes. Then the first returns likewise, with its old files."""
    trial.start_server()
    old = Instance(trial, "blue")
    for name in ("green", "blue"):
        with old.under_load():
            new = Instance(trial, name)
            with new.under_load():
                if old.process.wait(60) == 0 or "fenced" not in old.log.read_text():
                    sys.exit("the replaced instance did not report that it was fenced")
        new.verify()
        old = new
    with old.under_load():
        old.wipe()


def backup(trial: Trial) -> None:
    """The program makes two backups in its protected directory, and returns to the second. Then it is wiped."""
    trial.start_server()
    trial.is_sidecar = True
    instance = Instance(trial, "machine")
    file, folder = instance.disk / "app.db", instance.disk / "backup"
    folder.mkdir()
    for _ in range(2):
        with instance.under_load():
            pass
        with nullcontext() if trial.program.allows_live_backup() else instance.stopped():
            trial.program.back_up(file, instance.port, folder)
    saved = set(trial.confirmed)
    with instance.under_load():
        pass
    trial.undone = set(trial.confirmed) - saved
    trial.program.restore(file, instance.port, folder, instance.stopped)
    instance.verify()
    with instance.under_load():
        instance.wipe()


SCENARIOS = {scenario.__name__: scenario for scenario in (wipe, restart, kill, cluster, deploy, backup)}


def applies(program: str, scenario: str) -> bool:
    return scenario not in (("deploy", "backup") if program in FILE_PROGRAMS else ("kill",))


def passes(program: str, scenario: str, options: argparse.Namespace) -> bool:
    started = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix=f"highwater-{program}-{scenario}-"))
    # A program may run as another user.
    folder.chmod(0o711)
    try:
        with ExitStack() as cleanup:
            trial = Trial(ALL_PROGRAMS[program](), options, folder, cleanup)
            SCENARIOS[scenario](trial)
            Instance(trial, "last").verify()
            trial.check_restore()
    except (Exception, SystemExit) as error:
        print(f"{program:16} {scenario:8} FAILED, see {folder}: {error}", flush=True)
        return False
    counts = f"{len(trial.confirmed):5} writes confirmed, {len(trial.missing)} missing"
    print(f"{program:16} {scenario:8} {counts} ({time.monotonic() - started:.0f} s)", flush=True)
    if trial.missing:
        print(f"FAILED, see {folder}: {sorted(trial.missing)[:10]}", flush=True)
        return False
    shutil.rmtree(folder)
    return True


def check_programs(options: argparse.Namespace) -> list[bool]:
    programs = [name for name in ALL_PROGRAMS if name in options.names] or list(ALL_PROGRAMS)
    scenarios = [name for name in SCENARIOS if name in options.names] or list(SCENARIOS)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as services:
        options.store = Seaweed(Path(folder), services) if options.bucket else None
        scenarios = [name for name in scenarios if name != "cluster" or not options.bucket]
        return [passes(*pair, options) for pair in product(programs, scenarios) if applies(*pair)]


def main() -> int:
    known = [*ALL_PROGRAMS, *SCENARIOS, *busy_stores.NAMES]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of the highwater executable")
    parser.add_argument("names", nargs="*", help=f"run only these of: {', '.join(known)}")
    parser.add_argument("--wipes", type=int, help=f"machines to destroy: {WIPES}, or {busy_stores.WIPES} for a store")
    parser.add_argument("--writes", type=int, default=50, help="confirmed writes before each fault")
    parser.add_argument("--without-gate", action="store_true", help="use the program's own port, which loses writes")
    parser.add_argument("--without-files", action="store_true", help="omit --files, which breaks programs that need it")
    parser.add_argument("--bucket", action="store_true", help="replicate to SeaweedFS instead of a server")
    options = parser.parse_intermixed_args()
    if unknown := set(options.names) - set(known):
        parser.error(f"{', '.join(unknown)}: choose from {', '.join(known)}")
    if options.writes < 1 or (options.wipes is not None and options.wipes < 1):
        parser.error("--wipes and --writes must be at least 1")
    for name in [name for name in os.environ if name.startswith("HIGHWATER_")]:
        del os.environ[name]
    names = set(options.names)
    results = []
    if not names or names.difference(busy_stores.NAMES):
        results += check_programs(options)
    if not names or names.intersection(busy_stores.NAMES):
        results += busy_stores.check(options)
    print(f"{sum(results)} of {len(results)} passed")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    # Unwinding ends every process that was started.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
