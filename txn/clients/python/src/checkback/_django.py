"""Runs the contract's statements on a connection of Django."""

from typing import Any

from django.conf import settings
from django.db import connections

from ._errors import NoTransactionError, SetupError
from ._sql import Dialect, Parameters, Transaction, to_pyformat


class DjangoTransaction(Transaction):
    is_async = False

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def join(self) -> Dialect:
        if self._connection.get_autocommit():
            raise NoTransactionError(
                "the connection is in autocommit mode: put your statements and the publish in one "
                f"`with django.db.transaction.atomic(using={self._connection.alias!r}):`"
            )
        require_psycopg(self._connection)
        return "postgres"

    async def write(self, statement: str, parameters: Parameters) -> bool:
        with self._connection.cursor() as cursor:
            cursor.execute(to_pyformat(statement), parameters)
            return bool(cursor.rowcount == 1)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(to_pyformat(statement), parameters)
            return cursor.fetchone()

    def prevent_commit(self) -> None:
        if self._connection.connection is None or self._connection.autocommit:
            return
        if hasattr(self._connection.connection, "pgconn"):
            # After Django's own `close()`, `atomic()` would end without an error.
            self._connection.connection.pgconn.finish()
        else:
            self._connection.connection.close()

    async def driver_connection(self) -> Any:
        require_psycopg(self._connection)
        from ._psycopg import PsycopgTransaction

        self._connection.ensure_connection()
        # Django's proxy would give the watchdog's thread another connection.
        self._driver_transaction = PsycopgTransaction(self._connection.connection)
        return self._connection.connection

    def is_waiting(self) -> bool:
        return self._driver_transaction.is_waiting()


def aliases_in_transaction() -> list[str]:
    """Returns the databases with an open transaction, ignoring the `atomic()` blocks that `TestCase` opens."""
    return [connection.alias for connection in connections.all(initialized_only=True) if _is_in_transaction(connection)]


def _is_in_transaction(connection: Any) -> bool:
    if connection.atomic_blocks:
        return not all(block._from_testcase for block in connection.atomic_blocks)
    return connection.connection is not None and not connection.autocommit


def require_psycopg(connection: Any) -> None:
    if connection.Database.__name__ != "psycopg":
        raise SetupError(f"with Django, use PostgreSQL and psycopg 3 instead of {connection.Database.__name__}")


def reject_driver_connection(candidate: Any) -> None:
    """Rejects a raw psycopg connection that Django owns.

    At the start of `atomic()`, psycopg's `transaction()` block would commit by itself, before Django's block ends.
    """
    if not settings.configured:
        return
    for connection in connections.all(initialized_only=True):
        if connection.connection is not None and connection.connection is candidate:
            candidate.close()
            raise SetupError(
                f"this connection belongs to Django: pass `django.db.connections[{connection.alias!r}]`, "
                "and use `atomic()` instead of the driver's own transactions"
            )
