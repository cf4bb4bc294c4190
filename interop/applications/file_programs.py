"""Programs that work only if their plain files come back too. Each is set up once, on the first machine."""

import json
import sys
from collections.abc import Callable
from http.client import HTTPResponse
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from programs import HERE, Gitea, Program, Trac, exchange, find, request, submit, tool


def content(key: str) -> bytes:
    random = Random(key)
    return random.randbytes(random.choice([100, 10_000, 100_000]))


def upload(port: int, path: str, key: str, fields: dict[str, str], cookie: str) -> None:
    boundary = "part-of-an-upload"
    start = f"--{boundary}\r\nContent-Disposition: form-data; name="
    head = "".join(f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items())
    head += f'{start}"attachment"; filename="{key}"\r\n\r\n'
    body = head.encode() + content(key) + f"\r\n--{boundary}--\r\n".encode()
    headers = {"Content-Type": f"multipart/form-data; boundary={boundary}", "Cookie": cookie}
    response, text = exchange(port, "POST", path, body, headers)
    if response.status not in (302, 303):
        raise RuntimeError(f"POST {path}: {response.status} {text[:200]!r}")


def failed_downloads(port: int, folder: str, keys: set[str]) -> set[str]:
    return {key for key in keys if exchange(port, "GET", folder + key, None, {})[1] != content(key)}


def cookies(response: HTTPResponse) -> str:
    pairs = dict(line.split(";")[0].split("=", 1) for line in response.headers.get_all("Set-Cookie", []))
    return "; ".join(f"{name}={value}" for name, value in pairs.items())


class WithFiles(Program):
    needs_files = True
    session = ""

    def protected(self, file: Path) -> Path:
        return file.parent

    def lost_session(self, port: int, path: str, shown: bytes) -> set[str]:
        page = exchange(port, "GET", path, None, {"Cookie": self.session})[1]
        return set() if shown in page else {"the first machine's session"}


class GiteaPushes(WithFiles, Gitea):
    """Pushes a branch for each key. Its settings, secrets and sessions are files too."""

    PASSWORD = "a-long-password"

    def before_first_start(self, file: Path) -> None:
        self.settings = file.with_name("app.ini")
        self.is_set_up = False

    def command(self, file: Path, port: int) -> list[str]:
        if not self.is_set_up:
            super().command(file, port)
            self.settings.write_text(self.settings.read_text() + "[session]\nPROVIDER = file\n")
            self.is_set_up = True
        # Without its settings, Gitea would offer its installer on every address.
        return ["sh", "-c", 'ls "$1" && exec "$0" --config="$1" web', find("gitea"), str(self.settings)]

    def after_first_start(self, file: Path, port: int) -> None:
        super().after_first_start(file, port)
        change = [*self.launcher(file.parent), find("gitea"), f"--config={self.settings}", "admin", "user"]
        change += ["change-password", "--username=owner", f"--password={self.PASSWORD}", "--must-change-password=false"]
        tool(file.parent, *change)
        request(port, "POST", "/api/v1/user/repos", {"name": "code", "auto_init": True}, Authorization=self.token)
        self.session = cookies(submit(port, "/user/login", {"user_name": "owner", "password": self.PASSWORD}, ""))
        self.git("init", "--bare", self.home)

    def git(self, *arguments: str | Path, stdin: str = "") -> str:
        author = ["-c", "user.name=owner", "-c", "user.email=owner@example.com"]
        return tool(self.home, find("git"), *author, *arguments, stdin=stdin).strip()

    def remote(self, port: int) -> str:
        return f"http://owner:{self.token.split()[1]}@127.0.0.1:{port}/owner/code.git"

    def write(self, port: int, key: str) -> None:
        blob = self.git("hash-object", "-w", "--stdin", stdin=content(key).hex())
        tree = self.git("mktree", stdin=f"100644 blob {blob}\t{key}\n")
        commit = self.git("commit-tree", "-m", key, tree)
        self.git("push", self.remote(port), f"{commit}:refs/heads/{key}")

    def missing(self, port: int, keys: set[str]) -> set[str]:
        disk = self.settings.parent
        stored = disk / "data/gitea-repositories/owner/code.git"
        tool(disk, *self.launcher(disk), find("git"), f"--git-dir={stored}", "fsck", "--full")
        with TemporaryDirectory(dir=self.home) as clone:
            self.git("clone", "--mirror", self.remote(port), clone)
            pushed = set(self.git("-C", clone, "log", "--all", "--format=%s").split())
        return (keys - pushed) | self.lost_session(port, "/user/settings/account", b"owner@example.com")


class TracAttachments(WithFiles, Trac):
    def deploy(self, env: Path) -> None:
        """The whole environment is restored."""

    def after_first_start(self, file: Path, port: int) -> None:
        super().write(port, "attachments")
        # Trac fails if two first attachments create their directory at once.
        self.write(port, "first")
        fields = {"__FORM_TOKEN": "token", "action": "save", "name": "First Visitor"}
        self.session = cookies(submit(port, "/prefs", fields, self.COOKIE))

    def ping(self, port: int) -> None:
        # A broken environment fails the check instead of the wait.
        exchange(port, "GET", "/", None, {})

    def write(self, port: int, key: str) -> None:
        upload(port, "/attachment/ticket/1/", key, {"__FORM_TOKEN": "token", "action": "new"}, self.COOKIE)

    def missing(self, port: int, keys: set[str]) -> set[str]:
        lost = self.lost_session(port, "/prefs", b"First Visitor")
        return lost | failed_downloads(port, "/raw-attachment/ticket/1/", keys)


class DjangoUploads(WithFiles):
    def command(self, file: Path, port: int) -> list[str]:
        return [sys.executable, str(HERE / "drivers/uploads.py"), str(file.parent), str(port)]

    def after_first_start(self, file: Path, port: int) -> None:
        self.session = cookies(submit(port, "/", {"user": "owner"}, ""))

    def write(self, port: int, key: str) -> None:
        upload(port, f"/{key}", key, {}, self.session)

    def missing(self, port: int, keys: set[str]) -> set[str]:
        return self.lost_session(port, "/", b"owner") | failed_downloads(port, "/", keys)


class Photos(WithFiles):
    """It needs only the standard library, so the demo uses it."""

    def command(self, file: Path, port: int) -> list[str]:
        return [sys.executable, str(HERE / "drivers/photos.py"), str(file.parent), str(port)]

    def write(self, port: int, key: str) -> None:
        response, _ = exchange(port, "POST", f"/{key}", content(key), {})
        if response.status != 200:
            raise RuntimeError(f"POST /{key}: {response.status}")

    def missing(self, port: int, keys: set[str]) -> set[str]:
        return failed_downloads(port, "/", keys)


class Chroma(WithFiles):
    """Adds vectors, and searches for each. Chroma moves them from its database into index files."""

    COLLECTIONS = "/api/v2/tenants/default_tenant/databases/default_database/collections"
    # By default it does that every 1,000 vectors. The wide search is exact at this size.
    INDEX = {"sync_threshold": 5, "ef_search": 1000}

    def command(self, file: Path, port: int) -> list[str]:
        # What `chroma run` calls, without the Python client and its many dependencies.
        server = "import sys, chromadb_rust_bindings; chromadb_rust_bindings.cli(sys.argv)"
        return [sys.executable, "-c", server, "run", f"--path={file.parent}", "--host=127.0.0.1", f"--port={port}"]

    def ping(self, port: int) -> None:
        request(port, "GET", "/api/v2/heartbeat")

    def post(self, port: int, path: str, **body: object) -> Any:
        return json.loads(request(port, "POST", self.COLLECTIONS + path, body))

    def after_first_start(self, file: Path, port: int) -> None:
        self.collection = self.post(port, "", name="notes", configuration={"hnsw": self.INDEX})["id"]

    def vector(self, key: str) -> list[float]:
        random = Random(key)
        return [random.random() for _ in range(16)]

    def write(self, port: int, key: str) -> None:
        self.post(port, f"/{self.collection}/add", ids=[key], embeddings=[self.vector(key)])

    def missing(self, port: int, keys: set[str]) -> set[str]:
        def nearest(key: str) -> Any:
            return self.post(port, f"/{self.collection}/query", query_embeddings=[self.vector(key)], n_results=1)["ids"]

        return {key for key in keys if nearest(key) != [[key]]}


FILE_PROGRAMS: dict[str, Callable[[], Program]] = {
    "gitea-pushes": GiteaPushes,
    "trac-attachments": TracAttachments,
    "django-uploads": DjangoUploads,
    "chroma": Chroma,
}
