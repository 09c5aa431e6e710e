"""Runs the contract's statements on a connection of Django."""

from contextlib import closing
from typing import Any

from django.db.transaction import on_commit

from ._coroutines import run_sync
from ._errors import NoTransactionError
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

    async def write(self, statement: str, parameters: Parameters) -> int:
        with self._connection.cursor() as cursor:
            cursor.execute(to_pyformat(statement), parameters)
            return int(cursor.rowcount)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(to_pyformat(statement), parameters)
            return cursor.fetchall()

    async def ping(self) -> None:
        # Django's cursor rejects all statements once `atomic()` is marked for a rollback.
        with closing(self._connection.connection.cursor()) as cursor:
            cursor.execute("SELECT 1")

    async def discard_connections(self) -> None:
        if getattr(self._connection, "pool", None):
            # Django would return the open connection to its pool.
            self._connection.connection.close()
        self._connection.close()

    async def run_after_end(self, statement: str) -> None:
        # After a rollback, `checkback_consume` closes the connection.
        on_commit(lambda: run_sync(self.write(statement, {})), self._connection.alias, robust=True)
