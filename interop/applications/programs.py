"""How to start each program, and how its clients write and read. None of the programs knows of Highwater."""

import json
import os
import platform
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 60
JSON = {"Content-Type": "application/json", "Accept": "application/json"}


def request(port: int, method: str, path: str, body: object = None, **headers: str) -> str:
    """Raises OSError or RuntimeError unless the request is confirmed."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        try:
            connection.request(method, path, None if body is None else json.dumps(body), JSON | headers)
            response = connection.getresponse()
            text = response.read().decode()
        except HTTPException as error:
            raise RuntimeError(repr(error)) from error
    if response.status not in (200, 201):
        raise RuntimeError(f"{method} {path}: {response.status} {text[:200]}")
    return text


def find(name: str) -> str:
    return shutil.which(name) or sys.exit(f"{name} is missing; `cargo xtask applications --install` installs it")


class Program:
    """By default it speaks the protocol of the services in drivers/."""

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
        for path in (folder, folder / "app.ini"):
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


class Temporal(Program):
    """Starts workflows over gRPC, so the gate relays HTTP/2."""

    def command(self, file: Path, port: int) -> list[str]:
        server = [find("temporal"), "server", "start-dev", "--headless", "--ip=127.0.0.1", f"--port={port}"]
        offline = "--dynamic-config-value=frontend.enableServerVersionCheck=false"
        return ["env", "TEMPORAL_VERSION_CHECK_DISABLED=1", *server, offline, f"--db-filename={file}"]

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


NODE = str(HERE / f"node_modules/node-linux-{'x64' if platform.machine() == 'x86_64' else 'arm64'}/bin/node")
PROGRAMS: dict[str, Callable[[], Program]] = {
    "gitea": Gitea,
    "temporal": Temporal,
    "datasette": Datasette,
    "tenants": Tenants,
    "python": lambda: Driver(sys.executable, "{drivers}/notes.py {file} {port}"),
    "ruby": lambda: Driver("ruby", "{drivers}/notes.rb {file} {port}"),
    "php": lambda: Driver("php", "-d display_errors=0 -S 127.0.0.1:{port} {drivers}/notes.php"),
    "java": lambda: Driver("java", "-cp /usr/share/java/sqlite-jdbc.jar {drivers}/Notes.java {file} {port}"),
    "node-sqlite": lambda: Driver(NODE, "{drivers}/notes.mjs {file} {port} node:sqlite"),
    "better-sqlite3": lambda: Driver(NODE, "{drivers}/notes.mjs {file} {port} better-sqlite3"),
}
