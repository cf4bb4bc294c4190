"""Django's SQLite backend on a replicated database."""

import functools
import os
import sqlite3
from types import TracebackType
from typing import Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.db import utils
from django.db.backends.sqlite3 import base, client, creation, operations

from .. import _outbox
from .._connection import Connection, Cursor, taking_over, uri
from .._errors import Error, with_code
from .._extension import loadable_path
from ._databases import OPTIONS, connect, hold, reading_request, role

# Marks the settings of a test database, which must never reach the real stream.
_UNDER_TEST = "HIGHWATER_UNDER_TEST"
# Marks the settings of a database that replicates to the throwaway server of `testing.Runner`.
ON_TEST_SERVER = "HIGHWATER_ON_TEST_SERVER"
# A test database has no extension, and so no relay.
_TEST_OUTBOX = f"CREATE TABLE IF NOT EXISTS main.highwater_outbox (id INTEGER PRIMARY KEY, {_outbox.COLUMNS})"

# Older versions pass the option to `sqlite3.connect`, which rejects it, so this backend implements it there.
_HAS_TRANSACTION_MODE = django.VERSION >= (5, 1)


class DatabaseCreation(creation.DatabaseCreation):
    def create_test_db(self, *arguments: Any, **options: Any) -> Any:
        self.connection.settings_dict[_UNDER_TEST] = True
        return super().create_test_db(*arguments, **options)

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        self.connection.settings_dict[_UNDER_TEST] = True
        super().set_as_test_mirror(primary_settings_dict)

    def destroy_test_db(self, *arguments: Any, **options: Any) -> None:
        super().destroy_test_db(*arguments, **options)
        if self.connection.settings_dict["NAME"] != self._get_test_db_name():
            self.connection.settings_dict.pop(_UNDER_TEST, None)


class DatabaseClient(client.DatabaseClient):
    def runshell(self, parameters: list[str]) -> None:
        connect(self.connection.settings_dict).close()
        super().runshell(parameters)

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: list[str]
    ) -> tuple[list[str], dict[str, str]]:
        options = settings_dict["OPTIONS"]
        # The environment keeps the key out of the process list.
        names = [name for name in ("token", "token_file", "ca_file") if options.get(name)]
        environment = {f"HIGHWATER_{name.upper()}": os.fspath(options[name]) for name in names}
        if "token" in names:
            environment.setdefault("HIGHWATER_TOKEN_FILE", "")
        library = loadable_path().replace("\\", "\\\\").replace('"', '\\"')
        commands = ["-cmd", f'.load "{library}"', "-cmd", f".open {uri(settings_dict['NAME'])}"]
        return [cls.executable_name, *commands, ":memory:", *parameters], environment


class DatabaseOperations(operations.DatabaseOperations):
    def execute_sql_flush(self, sql_list: list[str]) -> None:
        """`TransactionTestCase` flushes only the tables of models."""
        if self.connection.is_test_database():
            sql_list = [*sql_list, "DROP TABLE IF EXISTS main.highwater_outbox"]
        super().execute_sql_flush(sql_list)


class _Cursor(base.SQLiteCursorWrapper, Cursor):
    pass


class _InvalidMessage(utils.IntegrityError, utils.OperationalError):
    """SQLite reports a bad message as a constraint violation, and every `Error` is operational."""


class _ErrorWrapper(utils.DatabaseErrorWrapper):
    """Raises Django's usual exception, which is also the `Error` that caused it."""

    def __exit__(self, kind: type | None, error: BaseException | None, traceback: TracebackType | None) -> None:
        if not isinstance(error, Error):
            super().__exit__(kind, error, traceback)
            return
        if isinstance(error, utils.Error):
            return
        self.wrapper.errors_occurred = True
        django_class = _InvalidMessage if isinstance(error, sqlite3.IntegrityError) else utils.OperationalError
        raise with_code(django_class(*error.args), error.code).with_traceback(traceback) from error


class DatabaseWrapper(base.DatabaseWrapper):
    client_class = DatabaseClient
    creation_class = DatabaseCreation
    ops_class = DatabaseOperations

    @functools.cached_property
    def wrap_database_errors(self) -> _ErrorWrapper:
        return _ErrorWrapper(self)

    def is_test_database(self) -> bool:
        if self.settings_dict.get(ON_TEST_SERVER):
            return False
        return bool(self.settings_dict.get(_UNDER_TEST) or self.is_in_memory_db())

    def get_connection_params(self) -> dict[str, Any]:
        params = {name: value for name, value in super().get_connection_params().items() if name not in OPTIONS}
        if not _HAS_TRANSACTION_MODE:
            params.pop("transaction_mode", None)
        if self.is_test_database():
            return params
        return {**params, "database": hold(self.settings_dict).path, "factory": Connection}

    def _start_transaction_under_autocommit(self) -> None:
        db = None if self.is_test_database() else hold(self.settings_dict)
        request = reading_request.get()
        if db and role(db) == "replica":
            # It has no write lock, and an atomic block that only reads must work.
            self.cursor().execute("BEGIN")
        elif db and role(db) == "failover" and request:
            if db.status()["standby"]:
                request.ran_on_standby = True
                self.cursor().execute("BEGIN")
            else:
                with taking_over(self.connection, "never"):
                    self._begin()
                request.ran_on_standby |= db.status()["standby"]
        else:
            self._begin()

    def _begin(self) -> None:
        mode = self.settings_dict["OPTIONS"].get("transaction_mode")
        if _HAS_TRANSACTION_MODE or mode is None:
            super()._start_transaction_under_autocommit()
        elif str(mode).upper() in ("DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
            self.cursor().execute(f"BEGIN {mode}")
        else:
            raise ImproperlyConfigured("OPTIONS['transaction_mode'] must be DEFERRED, IMMEDIATE or EXCLUSIVE.")

    def create_cursor(self, name: str | None = None) -> Any:
        return self.connection.cursor(factory=_Cursor)

    def synced(self, timeout: float | None = None) -> None:
        """`Connection.synced`. Returns at once on a test database."""
        self.ensure_connection()
        if isinstance(self.connection, Connection):
            self.connection.synced(timeout)

    def position(self) -> str:
        """`Connection.position`. Empty on a test database."""
        self.ensure_connection()
        return self.connection.position() if isinstance(self.connection, Connection) else ""

    def wait(self, token: str | None = None, timeout: float | None = None) -> None:
        """`Connection.wait`. Returns at once on a test database."""
        self.ensure_connection()
        if isinstance(self.connection, Connection):
            self.connection.wait(token, timeout)

    def enqueue(self, queue: str, body: str | bytes, **options: Any) -> None:
        """`Connection.enqueue`, in Django's transaction. A test database keeps the row and never sends it."""
        values = _outbox.row(queue, body, **options)
        with self.cursor() as cursor, self.wrap_database_errors:
            self.validate_no_broken_transaction()
            if self.is_test_database():
                cursor.execute(_TEST_OUTBOX)
            _outbox.insert(self.connection, values)

    def test_messages(self) -> list[tuple[str, str | bytes]]:
        """The queue and body of each message that was enqueued on a test database."""
        if not self.is_test_database() and not self.settings_dict.get(ON_TEST_SERVER):
            raise RuntimeError("only a test database keeps its messages")
        with self.cursor() as cursor:
            cursor.execute(_TEST_OUTBOX if self.is_test_database() else "SELECT highwater_create_outbox()").fetchall()
            return list(cursor.execute("SELECT queue, body FROM main.highwater_outbox ORDER BY id").fetchall())
