"""Usage: tenants.py DIRECTORY PORT. Like notes.py, but requests keep creating databases, each in a new directory."""

import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

NOTES_PER_TENANT = 8
ROOT = Path(sys.argv[1])


def query(file: Path, sql: str, *values: str) -> list[str]:
    file.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(file)) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS note (text)")
        return [text for (text,) in db.execute(sql, values)]


class Notes(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        tenant = int(self.path.rpartition("-")[2]) // NOTES_PER_TENANT
        self.respond(query(ROOT / f"tenants/{tenant}/notes.db", "INSERT INTO note VALUES (?)", self.path[1:]))

    def do_GET(self) -> None:
        files = ROOT.glob("tenants/*/notes.db")
        self.respond([text for file in files for text in query(file, "SELECT text FROM note")])

    def respond(self, lines: list[str]) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write("\n".join(lines).encode())


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Notes).serve_forever()
