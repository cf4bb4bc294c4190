"""Rows of `highwater_outbox`. The extension supplies the table, checks each row and sends it."""

import json
import math
import sqlite3
from collections.abc import Mapping
from typing import Any

COLUMNS = 'queue, body, "key", "group", priority, attributes, delay_seconds, not_before, ttl_seconds'
INSERT = f"INSERT INTO main.highwater_outbox ({COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"

Row = tuple[object, ...]


def row(
    queue: str,
    body: str | bytes,
    *,
    key: str | None = None,
    unique_key: str | None = None,
    group: str | None = None,
    priority: int | None = None,
    attributes: Mapping[str, str] | None = None,
    delay_seconds: float | None = None,
    not_before: float | None = None,
    ttl_seconds: int | None = None,
) -> Row:
    if not isinstance(body, (str, bytes, bytearray, memoryview)):
        raise TypeError("the body must be a string or bytes; use json.dumps for other values")
    # SQLite would store it as NULL, and the message would not wait.
    if isinstance(delay_seconds, float) and math.isnan(delay_seconds):
        raise ValueError("delay_seconds must be a number")
    if unique_key is not None:
        attributes = {**(attributes or {}), "highwater.unique_key": unique_key}
    encoded = json.dumps(dict(attributes), ensure_ascii=False) if attributes else None
    return (queue, body, key, group, priority, encoded, delay_seconds, not_before, ttl_seconds)


def insert(db: sqlite3.Connection, values: Row) -> None:
    """It does not remember that the table exists, because a rollback can remove it again."""
    try:
        db.execute(INSERT, values)
    except sqlite3.OperationalError as error:
        if "no such table" not in str(error):
            raise
    else:
        return
    # Otherwise the table is committed at once. That would take a standby's stream over, even if the caller rolls back.
    if _insert_begins_transaction(db) and json.loads(_query(db, "PRAGMA highwater_status"))["standby"]:
        db.execute(f"BEGIN {db.isolation_level}")
    _query(db, "SELECT highwater_create_outbox()")
    db.execute(INSERT, values)


def _insert_begins_transaction(db: sqlite3.Connection) -> bool:
    is_implicit = db.isolation_level is not None and getattr(db, "autocommit", None) is not True
    return is_implicit and not db.in_transaction


def _query(db: sqlite3.Connection, sql: str) -> Any:
    """The only value of a query, which the application's row factory does not see."""
    cursor = db.cursor()
    cursor.row_factory = None
    return cursor.execute(sql).fetchall()[0][0]
