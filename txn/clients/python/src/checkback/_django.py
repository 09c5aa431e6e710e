"""Runs the contract's statements on a connection of Django."""

from typing import Any

from ._errors import NoTransactionError, SetupError
from ._sql import Dialect, Parameters, Transaction, dialect_of, to_pyformat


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
        return dialect_of(self._connection.vendor)

    async def write(self, statement: str, parameters: Parameters) -> bool:
        with self._connection.cursor() as cursor:
            cursor.execute(to_pyformat(statement), parameters)
            return bool(cursor.rowcount == 1)

    async def select_all(self, statement: str, parameters: Parameters) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(to_pyformat(statement), parameters)
            return cursor.fetchall()

    async def discard_connections(self) -> None:
        await self._driver_transaction.discard_connections()

    async def driver_connection(self) -> Any:
        require_psycopg(self._connection)
        from ._psycopg import PsycopgTransaction

        self._connection.ensure_connection()
        # Django's proxy would give the watchdog's thread another connection.
        self._driver_transaction = PsycopgTransaction(self._connection.connection)
        return await self._driver_transaction.driver_connection()

    def is_waiting(self) -> bool:
        return self._driver_transaction.is_waiting()


def require_psycopg(connection: Any) -> None:
    if connection.Database.__name__ != "psycopg":
        raise SetupError(f"Django's inbox needs PostgreSQL and psycopg 3 instead of {connection.Database.__name__}")
