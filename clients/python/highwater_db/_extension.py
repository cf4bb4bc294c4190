"""Loads the extension and calls its SQL functions."""

import os
import sqlite3
import sys
from pathlib import Path
from typing import Any

from ._errors import Error, raise_coded

# Calls run on private in-memory connections, so a wait never holds the application's connection.
_idle: list[sqlite3.Connection] = []


def loadable_path() -> str:
    """The path of the extension. A source checkout has none, and takes it from HIGHWATER_EXTENSION."""
    bundled = Path(__file__).with_name("libhighwater_sqlite." + ("dylib" if sys.platform == "darwin" else "so"))
    return str(bundled if bundled.exists() else os.environ.get("HIGHWATER_EXTENSION", bundled))


def load(connection: sqlite3.Connection) -> None:
    """Loads the extension, for this connection and all later ones."""
    if not hasattr(connection, "enable_load_extension"):
        raise Error(
            f"extensions_unsupported: {sys.executable} cannot load SQLite extensions. Use your distribution's Python "
            "(apt-get install python3 python3-venv, then /usr/bin/python3), or rebuild this one: "
            "PYTHON_CONFIGURE_OPTS=--enable-loadable-sqlite-extensions pyenv install VERSION"
        )
    connection.enable_load_extension(True)
    try:
        connection.load_extension(loadable_path())
    finally:
        connection.enable_load_extension(False)


def call(sql: str, *arguments: object) -> Any:
    try:
        connection = _idle.pop()
    except IndexError:
        connection = sqlite3.connect(":memory:", check_same_thread=False)
        load(connection)
    try:
        return connection.execute(sql, arguments).fetchone()[0]
    except sqlite3.Error as error:
        raise_coded(error, str(error))
        raise
    finally:
        _idle.append(connection)
