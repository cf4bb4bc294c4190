"""Usage: notes.py FILE PORT. `POST /TEXT` stores a note, and `GET /` lists them."""

import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def query(sql: str, *values: str) -> list[str]:
    with closing(sqlite3.connect(sys.argv[1])) as db, db:
        return [text for (text,) in db.execute(sql, values)]


class Notes(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.respond(query("INSERT INTO note VALUES (?)", self.path[1:]))

    def do_GET(self) -> None:
        self.respond(query("SELECT text FROM note"))

    def respond(self, lines: list[str]) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write("\n".join(lines).encode())


query("CREATE TABLE IF NOT EXISTS note (text)")
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Notes).serve_forever()
