"""Forces SQLite's WAL-reset race. Arguments: library, database, its URI.

SQLite 3.7.0 to 3.51.2 lose pages if a writer restarts the -wal just after a checkpoint has read its header. The checkpoint
calls xUnfetch at that point, so the script commits from a hook on that method. A plain database is the control.
"""

import _sqlite3
import ctypes
import json
import sqlite3
import sys

library, path, uri = sys.argv[1:4]
loader = sqlite3.connect(":memory:")
loader.enable_load_extension(True)
loader.load_extension(library)
api = ctypes.CDLL(getattr(_sqlite3, "__file__", None))

OPEN_READWRITE_URI = 0x42
FCNTL_FILE_POINTER = 7
TABLES = 20
Unfetch = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int64, ctypes.c_void_p)


class Methods(ctypes.Structure):
    """sqlite3_io_methods, version 3."""

    _fields_ = (
        ("version", ctypes.c_int),
        ("version_2", ctypes.c_void_p * 16),
        ("fetch", ctypes.c_void_p),
        ("unfetch", Unfetch),
    )


def rows_after_race(uri):
    writer = sqlite3.connect(uri, uri=True, isolation_level=None)
    writer.execute("PRAGMA journal_mode=WAL").fetchall()
    for n in range(TABLES):
        writer.execute(f"CREATE TABLE t{n}(x)")
    writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    checkpointer = ctypes.c_void_p()
    assert api.sqlite3_open_v2(uri.encode(), ctypes.byref(checkpointer), OPEN_READWRITE_URI, None) == 0
    assert api.sqlite3_exec(checkpointer, b"SELECT * FROM t0", None, None, None) == 0
    for n in range(TABLES // 2):
        writer.execute(f"INSERT INTO t{n} VALUES ('before')")
    writer.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
    raced = []

    def commit(*_):
        if not raced:
            raced.append(writer.execute("INSERT INTO t0 VALUES ('after')"))
        return 0

    file = ctypes.POINTER(ctypes.c_void_p)()
    assert api.sqlite3_file_control(checkpointer, b"main", FCNTL_FILE_POINTER, ctypes.byref(file)) == 0
    original, hooked = file[0], Methods(unfetch=Unfetch(commit))
    ctypes.memmove(ctypes.byref(hooked), original, Methods.fetch.offset)
    hooked.version = 3
    file[0] = ctypes.addressof(hooked)
    assert api.sqlite3_wal_checkpoint(checkpointer, b"main") == 0
    file[0] = original
    assert raced, "the hook did not run"
    for n in range(1, TABLES):
        writer.execute(f"INSERT INTO t{n} VALUES ('after')")
    writer.close()
    assert api.sqlite3_close(checkpointer) == 0
    reader = sqlite3.connect(uri, uri=True)
    return sum(reader.execute(f"SELECT count(*) FROM t{n} WHERE x = 'after'").fetchone()[0] for n in range(TABLES))


assert rows_after_race(uri) == TABLES
status = json.loads(sqlite3.connect(uri, uri=True).execute("PRAGMA highwater_status").fetchone()[0])["sqlite"]
assert status["version"] == sqlite3.sqlite_version, status
control = rows_after_race(f"file:{path}.plain")
assert (control < TABLES) == status["wal_reset_bug"], (control, status)
print(f"no page lost; stock SQLite {status['version']} kept {control} of {TABLES} rows")
