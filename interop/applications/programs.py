"""How to start each program, and how its clients write and read. None of the programs knows of Highwater."""

import json
import os
import platform
import shutil
import sqlite3
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from zipfile import ZipFile

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 60
# How long a followed file takes to have every commit by itself, with a margin.
SETTLE_S = 3
# Stops the program, and starts it again afterwards.
Stopped = Callable[[], AbstractContextManager[None]]
JSON = {"Content-Type": "application/json", "Accept": "application/json"}


def exchange(
    port: int, method: str, path: str, body: bytes | None, headers: dict[str, str]
) -> tuple[HTTPResponse, bytes]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response, response.read()
        except HTTPException as error:
            raise RuntimeError(repr(error)) from error


def request(port: int, method: str, path: str, body: object = None, **headers: str) -> str:
    """Raises OSError or RuntimeError unless the request is confirmed."""
    response, text = exchange(port, method, path, None if body is None else json.dumps(body).encode(), JSON | headers)
    if response.status not in (200, 201):
        raise RuntimeError(f"{method} {path}: {response.status} {text[:200]!r}")
    return text.decode()


def submit(port: int, path: str, fields: dict[str, str], cookie: str) -> HTTPResponse:
    """Posts a form, which a redirect confirms."""
    headers = {"Content-Type": "application/x-www-form-urlencoded", "Cookie": cookie}
    response, text = exchange(port, "POST", path, urlencode(fields).encode(), headers)
    if response.status not in (302, 303):
        raise RuntimeError(f"POST {path}: {response.status} {text[:200]!r}")
    return response


def tool(home: Path, *command: str | Path, stdin: str = "") -> str:
    """Runs a program's own command, without the user's settings."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "USER": "owner"}
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, env=environment, cwd=home)
    if done.returncode != 0:
        raise RuntimeError(f"{command} exited with {done.returncode}: {done.stderr[-500:]}")
    return done.stdout


def find(name: str) -> str:
    return shutil.which(name) or sys.exit(f"{name} is missing; `cargo xtask applications --install` installs it")


class Program:
    """By default it speaks the protocol of the services in drivers/, and is backed up with SQLite's backup API."""

    # The clients' directory, which outlives every machine.
    home: Path
    needs_files = False

    def launcher(self, folder: Path) -> list[str]:
        """The words before `highwater protect`."""
        return []

    def protected(self, file: Path) -> Path:
        return file

    def command(self, file: Path, port: int) -> list[str]:
        raise NotImplementedError

    def before_first_start(self, file: Path) -> None:
        pass

    def after_first_start(self, file: Path, port: int) -> None:
        pass

    def ping(self, port: int) -> None:
        request(port, "GET", "/")

    def write(self, port: int, key: str) -> None:
        request(port, "POST", f"/{key}")

    def missing(self, port: int, keys: set[str]) -> set[str]:
        return keys - set(request(port, "GET", "/").split())

    def allows_live_backup(self) -> bool:
        return True

    def back_up(self, file: Path, port: int, backup: Path) -> None:
        """Writes into the directory `backup`, over any earlier backup."""
        for database in file.parent.rglob("*.db"):
            if backup not in database.parents:
                copy = backup / database.relative_to(file.parent)
                copy.parent.mkdir(parents=True, exist_ok=True)
                with closing(sqlite3.connect(database)) as source, closing(sqlite3.connect(copy)) as target:
                    source.backup(target)

    def restore(self, file: Path, port: int, backup: Path, stopped: Stopped) -> None:
        with stopped():
            for copy in backup.rglob("*.db"):
                database = file.parent / copy.relative_to(backup)
                # A program that a signal has ended leaves these, and SQLite would apply them to the copy.
                for suffix in ("-wal", "-shm"):
                    Path(f"{database}{suffix}").unlink(missing_ok=True)
                shutil.copyfile(copy, database)


class Driver(Program):
    def __init__(self, executable: str, arguments: str) -> None:
        self.executable = find(executable)
        self.arguments = arguments.split()

    def command(self, file: Path, port: int) -> list[str]:
        arguments = [word.format(drivers=HERE / "drivers", file=file, port=port) for word in self.arguments]
        return ["env", f"DATABASE={file}", "PHP_CLI_SERVER_WORKERS=2", self.executable, *arguments]


class Tenants(Program):
    def protected(self, file: Path) -> Path:
        return file.parent

    def command(self, file: Path, port: int) -> list[str]:
        return [sys.executable, str(HERE / "drivers/tenants.py"), str(file.parent), str(port)]

    def restore(self, file: Path, port: int, backup: Path, stopped: Stopped) -> None:
        with stopped():
            for database in file.parent.glob("tenants/*/notes.db"):
                copy = backup / database.relative_to(file.parent)
                database.unlink()
                # A later tenant gets an empty file, because a deleted name returns at a start.
                database.write_bytes(copy.read_bytes() if copy.exists() else b"")


class Datasette(Program):
    """Serves a file that exists already, with a rollback journal."""

    def before_first_start(self, file: Path) -> None:
        with closing(sqlite3.connect(file)) as db:
            db.execute("CREATE TABLE note (text)")

    def command(self, file: Path, port: int) -> list[str]:
        add = {"sql": "INSERT INTO note VALUES (:text)", "write": True}
        metadata = file.with_name("metadata.json")
        metadata.write_text(json.dumps({"databases": {"app": {"queries": {"add": add}}}}))
        return [find("datasette"), "serve", str(file), f"--metadata={metadata}", "--host=127.0.0.1", f"--port={port}"]

    def write(self, port: int, key: str) -> None:
        result = json.loads(request(port, "POST", "/app/add", {"text": key}))
        if not result["ok"]:
            raise RuntimeError(result["message"])

    def missing(self, port: int, keys: set[str]) -> set[str]:
        rows = request(port, "GET", "/app/note.csv?_stream=on&_size=max").split()
        return keys - {row.split(",")[1] for row in rows}


GITEA_SETTINGS = """
WORK_PATH = {file.parent}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
PATH = {file}
[security]
INSTALL_LOCK = true
[oauth2]
ENABLED = false
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
"""


class Gitea(Program):
    """Creates an organization's labels, which are only in the database. Repositories are files beside it."""

    LABELS = "/api/v1/orgs/shop/labels"
    token = ""

    def launcher(self, folder: Path) -> list[str]:
        # Gitea does not run as root.
        if os.geteuid() != 0:
            return []
        for path in (folder, *folder.glob("app.ini")):
            shutil.chown(path, "nobody")
        return [find("setpriv"), "--reuid=nobody", "--regid=nogroup", "--clear-groups"]

    def command(self, file: Path, port: int) -> list[str]:
        file.with_name("app.ini").write_text(GITEA_SETTINGS.format(file=file, port=port))
        return [find("gitea"), f"--config={file.with_name('app.ini')}", "web"]

    def after_first_start(self, file: Path, port: int) -> None:
        # A second process, which is no child of `db exec`, writes the user.
        create = [*self.launcher(file.parent), find("gitea"), f"--config={file.with_name('app.ini')}", "admin", "user"]
        create += ["create", "--username=owner", "--email=owner@example.com", "--random-password", "--access-token"]
        environment = {"PATH": os.environ["PATH"], "HOME": str(file.parent)}
        output = subprocess.check_output(create, env=environment, text=True)
        self.token = "token " + next(line for line in output.splitlines() if "Access token" in line).split()[-1]
        request(port, "POST", "/api/v1/orgs", {"username": "shop"}, Authorization=self.token)

    def ping(self, port: int) -> None:
        request(port, "GET", "/api/healthz")

    def write(self, port: int, key: str) -> None:
        request(port, "POST", self.LABELS, {"name": key, "color": "#0077aa"}, Authorization=self.token)

    def missing(self, port: int, keys: set[str]) -> set[str]:
        page = 1
        while labels := json.loads(request(port, "GET", f"{self.LABELS}?page={page}", Authorization=self.token)):
            keys = keys - {label["name"] for label in labels}
            page += 1
        return keys

    def back_up(self, file: Path, port: int, backup: Path) -> None:
        (backup / "dump.zip").unlink(missing_ok=True)
        shutil.chown(backup, file.owner())
        dump = [f"--config={file.with_name('app.ini')}", "dump", "--skip-repository", f"--file={backup}/dump.zip"]
        tool(file.parent, *self.launcher(file.parent), find("gitea"), *dump)

    def restore(self, file: Path, port: int, backup: Path, stopped: Stopped) -> None:
        restored = self.home / "gitea.db"
        with ZipFile(backup / "dump.zip") as dump, closing(sqlite3.connect(restored)) as db:
            db.executescript(f"BEGIN; {dump.read('gitea-db.sql').decode()} COMMIT")
        shutil.chown(restored, file.owner())
        with stopped():
            restored.replace(file)


class Temporal(Program):
    """Starts workflows over gRPC, so the gate relays HTTP/2."""

    def command(self, file: Path, port: int) -> list[str]:
        server = [find("temporal"), "server", "start-dev", "--headless", "--ip=127.0.0.1", f"--port={port}"]
        offline = "--dynamic-config-value=frontend.enableServerVersionCheck=false"
        return ["env", "TEMPORAL_VERSION_CHECK_DISABLED=1", *server, offline, f"--db-filename={file}"]

    def allows_live_backup(self) -> bool:
        """A backup from another process makes its writes fail, even without Highwater."""
        return False

    def call(self, port: int, method: str, **fields: Any) -> bool:
        """Returns whether the subject was found."""
        # Imported here, so that the demo runs without these packages.
        import grpc
        from temporalio.api.workflowservice import v1

        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(f"ipv4:127.0.0.1:{port}", options) as channel:
            message = getattr(v1, f"{method}Request")(namespace="default", **fields)
            try:
                getattr(v1.WorkflowServiceStub(channel), method)(message, timeout=TIMEOUT_S)
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.NOT_FOUND and "execution" in fields:
                    return False
                raise RuntimeError(error.details()) from error
        return True

    def ping(self, port: int) -> None:
        self.missing(port, {"none"})

    def write(self, port: int, key: str) -> None:
        name = {"name": "orders"}
        self.call(port, "StartWorkflowExecution", workflow_id=key, workflow_type=name, task_queue=name)

    def missing(self, port: int, keys: set[str]) -> set[str]:
        return {key for key in keys if not self.call(port, "DescribeWorkflowExecution", execution={"workflow_id": key})}


class Trac(Program):
    """Creates tickets. It pools connections with a rollback journal, and its backup copies the file alone."""

    COOKIE = "trac_form_token=token"

    def protected(self, file: Path) -> Path:
        return file.parent

    def before_first_start(self, file: Path) -> None:
        admin = [find("trac-admin"), str(self.home / "env")]
        tool(self.home, *admin, "initenv", "shop", "sqlite:db/trac.db")
        tool(self.home, *admin, "permission", "add", "anonymous", "TICKET_CREATE", "TICKET_APPEND")
        shutil.copytree(self.home / "env", file.with_name("env"))

    def deploy(self, env: Path) -> None:
        """Every machine gets the settings."""
        shutil.copytree(self.home / "env", env, ignore=shutil.ignore_patterns("db"), dirs_exist_ok=True)

    def command(self, file: Path, port: int) -> list[str]:
        self.deploy(file.with_name("env"))
        return [find("tracd"), "--single-env", "--hostname=127.0.0.1", f"--port={port}", str(file.with_name("env"))]

    def write(self, port: int, key: str) -> None:
        fields = {"field_summary": key, "field_reporter": "client", "action": "create", "submit": "1"}
        submit(port, "/newticket", fields | {"__FORM_TOKEN": "token"}, self.COOKIE)

    def missing(self, port: int, keys: set[str]) -> set[str]:
        rows = request(port, "GET", "/query?status=new&col=id&col=summary&max=0&format=csv").split()
        return keys - {row.split(",")[1] for row in rows}

    def back_up(self, file: Path, port: int, backup: Path) -> None:
        time.sleep(SETTLE_S)
        shutil.rmtree(backup)
        tool(self.home, find("trac-admin"), file.with_name("env"), "hotcopy", backup)

    def restore(self, file: Path, port: int, backup: Path, stopped: Stopped) -> None:
        with stopped():
            shutil.rmtree(file.with_name("env"))
            shutil.copytree(backup, file.with_name("env"))


class Fossil(Program):
    """Pushes wiki pages. The server forks for each request."""

    def protected(self, file: Path) -> Path:
        return file.parent

    def fossil(self, *arguments: str | Path, stdin: str = "") -> str:
        return tool(self.home, find("fossil"), *arguments, stdin=stdin)

    def before_first_start(self, file: Path) -> None:
        self.fossil("init", file)
        self.fossil("user", "capabilities", "nobody", "gjorzifkm", "-R", file)
        # The back office leaves the server's process group, and would survive its machine.
        self.fossil("settings", "backoffice-disable", "1", "-R", file)
        shutil.copyfile(file, self.home / "empty.fossil")

    def command(self, file: Path, port: int) -> list[str]:
        return [find("fossil"), "server", "--nojail", "--localhost", "--port", str(port), str(file)]

    def ping(self, port: int) -> None:
        request(port, "GET", "/wcontent")

    def write(self, port: int, key: str) -> None:
        # A clone that had earlier pages would push any lost one again.
        clone = self.home / f"{key}.fossil"
        shutil.copyfile(self.home / "empty.fossil", clone)
        self.fossil("wiki", "create", key, "-R", clone, stdin=key)
        self.fossil("push", "--once", f"http://127.0.0.1:{port}/", "-R", clone)
        clone.unlink()
        # The exit status of a push does not show every failure.
        if self.missing(port, {key}):
            raise RuntimeError(f"{key} was not pushed")

    def missing(self, port: int, keys: set[str]) -> set[str]:
        pages = request(port, "GET", "/wcontent")
        return {key for key in keys if f">{key}<" not in pages}

    def back_up(self, file: Path, port: int, backup: Path) -> None:
        self.fossil("backup", "--overwrite", "-R", file, backup / file.name)


class Anki(Program):
    """Syncs notes. The server locks exclusively. A full download is its backup, and a full upload its restore."""

    def __init__(self) -> None:
        self.clients: dict[int, Any] = {}
        # A server takes one sync of a user at a time.
        self.syncing: dict[int, threading.Lock] = defaultdict(threading.Lock)

    def protected(self, file: Path) -> Path:
        return file.parent

    def command(self, file: Path, port: int) -> list[str]:
        settings = ["SYNC_USER1=owner:secret", f"SYNC_BASE={file.parent}", "SYNC_HOST=127.0.0.1", f"SYNC_PORT={port}"]
        return ["env", *settings, sys.executable, "-m", "anki.syncserver"]

    def full_sync(self, port: int, file: Path, upload: bool) -> tuple[Any, Any]:
        """Returns the open collection and its login."""
        from anki.collection import Collection

        collection = Collection(str(file))
        login = collection.sync_login("owner", "secret", f"http://127.0.0.1:{port}/")
        login.endpoint = f"http://127.0.0.1:{port}/"
        collection.close_for_full_sync()
        collection.full_upload_or_download(auth=login, server_usn=None, upload=upload)
        collection.reopen(after_full_sync=True)
        return collection, login

    def after_first_start(self, file: Path, port: int) -> None:
        self.full_sync(port, self.home / "first.anki2", upload=True)[0].close()

    def ping(self, port: int) -> None:
        request(port, "GET", "/health")

    def write(self, port: int, key: str) -> None:
        from anki.errors import BackendError

        with self.syncing[port]:
            try:
                if port not in self.clients:
                    self.clients[port] = self.full_sync(port, self.home / f"{key}.anki2", upload=False)
                collection, login = self.clients[port]
                note = collection.new_note(collection.models.by_name("Basic"))
                note["Front"] = key
                collection.add_note(note, 1)
                result = collection.sync_collection(login, sync_media=False)
            except BackendError as error:
                raise RuntimeError(str(error)) from error
        if result.required != result.NO_CHANGES:
            raise RuntimeError("the server asks for a full sync")

    def missing(self, port: int, keys: set[str]) -> set[str]:
        self.clients.pop(port, None)
        with closing(self.full_sync(port, self.home / "check.anki2", upload=False)[0]) as collection:
            return keys - set(collection.db.list("SELECT sfld FROM notes"))

    def back_up(self, file: Path, port: int, backup: Path) -> None:
        self.clients.pop(port, None)
        self.full_sync(port, self.home / "backup.anki2", upload=False)[0].close()

    def restore(self, file: Path, port: int, backup: Path, stopped: Stopped) -> None:
        self.full_sync(port, self.home / "backup.anki2", upload=True)[0].close()


NODE = str(HERE / f"node_modules/node-linux-{'x64' if platform.machine() == 'x86_64' else 'arm64'}/bin/node")
PROGRAMS: dict[str, Callable[[], Program]] = {
    "gitea": Gitea,
    "temporal": Temporal,
    "datasette": Datasette,
    "trac": Trac,
    "fossil": Fossil,
    "anki": Anki,
    "tenants": Tenants,
    "python": lambda: Driver(sys.executable, "{drivers}/notes.py {file} {port}"),
    "ruby": lambda: Driver("ruby", "{drivers}/notes.rb {file} {port}"),
    "php": lambda: Driver("php", "-d display_errors=0 -S 127.0.0.1:{port} {drivers}/notes.php"),
    "java": lambda: Driver("java", "-cp /usr/share/java/sqlite-jdbc.jar {drivers}/Notes.java {file} {port}"),
    "node-sqlite": lambda: Driver(NODE, "{drivers}/notes.mjs {file} {port} node:sqlite"),
    "better-sqlite3": lambda: Driver(NODE, "{drivers}/notes.mjs {file} {port} better-sqlite3"),
}
