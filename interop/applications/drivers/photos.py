"""Usage: photos.py DIRECTORY PORT. `POST /NAME` stores a file and its row, and `GET /NAME` needs both."""

import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from uuid import uuid4

ROOT = Path(sys.argv[1])


def query(sql: str, *values: str) -> list[str]:
    with closing(sqlite3.connect(ROOT / "app.db")) as db, db:
        return [text for (text,) in db.execute(sql, values)]


class Photos(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        file = f"uploads/{uuid4()}"
        (ROOT / file).write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        query("INSERT INTO photo VALUES (?, ?)", self.path, file)
        self.respond(b"")

    def do_GET(self) -> None:
        files = [ROOT / file for file in query("SELECT file FROM photo WHERE name = ?", self.path)]
        self.respond(files[-1].read_bytes() if files and files[-1].exists() else b"")

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)


(ROOT / "uploads").mkdir(exist_ok=True)
query("CREATE TABLE IF NOT EXISTS photo (name, file)")
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Photos).serve_forever()
