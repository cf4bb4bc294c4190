import sqlite3
import subprocess
import time
from contextlib import closing
from pathlib import Path

import pytest
from conftest import blocks, shell

INSERT = "INSERT INTO item (data) VALUES (randomblob(30000))"
# It uses stock SQLite, and exits without closing.
APPLICATION = """
import os, sqlite3
db = sqlite3.connect("app.db")
with db:
    db.execute("INSERT INTO item (data) VALUES ('new')")
os._exit(0)
"""


def items(path):
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        assert db.execute("PRAGMA user_version").fetchone() == (7,)
        return db.execute("SELECT * FROM item").fetchall()


def write_under_litestream(db, replica):
    """Leaves a replica of several transaction files, and kills Litestream."""
    with subprocess.Popen(["litestream", "replicate", "app.db", replica]) as litestream:
        try:
            deadline = time.monotonic() + 60
            while len(list(Path("replica/ltx/0").glob("*.ltx"))) < 4:
                assert time.monotonic() < deadline, "Litestream does not replicate"
                db.execute(INSERT)
                time.sleep(0.05)
        finally:
            litestream.kill()


@pytest.mark.parametrize("file_survives", [True, False])
def test_move_and_go_back(tmp_path, monkeypatch, file_survives):
    send_last_commits, move, start = blocks("databases/recipes.md", "bash")
    (go_back,) = blocks("reference/protect.md", "bash")
    replica = f"file://{tmp_path}/replica"
    monkeypatch.setenv("URL", "apps/app")
    monkeypatch.setenv("REPLICA", replica)
    monkeypatch.setenv("NEW_REPLICA", f"{replica}-2")
    with closing(sqlite3.connect("app.db", isolation_level=None, timeout=30)) as db:
        db.executescript("PRAGMA journal_mode=WAL; PRAGMA user_version=7")
        db.execute("CREATE TABLE item (id INTEGER PRIMARY KEY, data)")
        write_under_litestream(db, replica)
        db.execute(INSERT)
    if file_survives:
        expected = items("app.db")
        shell(send_last_commits)
    else:
        shell('rm -r app.db .app.db-litestream; litestream restore -o replicated.db "$REPLICA"')
        expected = items("replicated.db")
    assert len(expected) >= 3

    shell(move)
    shell("highwater db restore --detached apps/app uploaded.db")
    assert items("uploaded.db") == expected
    assert shell("sqlite3 uploaded.db .tables").split() == ["item"]
    Path("app.py").write_text(APPLICATION)
    shell(start)
    shell("rm -r app.db*")
    shell(start)

    shell(go_back)
    shell("python3 app.py")
    shell('litestream replicate -once app.db "$NEW_REPLICA"; litestream restore -o final.db "$NEW_REPLICA"')
    assert items("final.db") == expected + [(len(expected) + run, "new") for run in (1, 2, 3)]
