"""Runs the contract's statements on a synchronous or asynchronous connection of psycopg 3."""

from typing import Any
from weakref import ref

import psycopg
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ._coroutines import resolve
from ._errors import UNFINISHED_PUBLISH, CheckbackError, NoTransactionError, SetupError
from ._sql import Dialect, Parameters, Transaction, to_pyformat


class PsycopgTransaction(Transaction):
    def __init__(self, connection: Any) -> None:
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        self._connection = connection

    async def join(self) -> Dialect:
        if self._connection.pgconn.pipeline_status != PipelineStatus.OFF:
            raise SetupError("the marker must be written before the send: publish outside of `pipeline()`")
        if self._commits_each_statement():
            block = "async with" if self.is_async else "with"
            raise NoTransactionError(
                "the connection is in autocommit mode: "
                f"put your statements and the publish in one `{block} connection.transaction():`"
            )
        return "postgres"

    async def write(self, statement: str, parameters: Parameters) -> bool:
        cursor = await self._execute(statement, parameters)
        return bool(cursor.rowcount == 1)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        cursor = await self._execute(statement, parameters)
        return await resolve(cursor.fetchone())

    def prevent_commit(self) -> None:
        # A failing statement is not enough: a rollback to a savepoint would make the transaction usable again.
        # `close()` is not enough either: with psycopg_pool's `close_returns`, the connection stays usable.
        if not self._commits_each_statement():
            self._connection.pgconn.finish()

    def unfinished_publishes(self) -> set[object]:
        if not isinstance(self._connection._exec_command, _CommitGuard):
            self._connection._exec_command = _CommitGuard(self._connection)
        guard: _CommitGuard = self._connection._exec_command
        return guard.unfinished_publishes

    async def driver_connection(self) -> Any:
        return self._connection

    def is_waiting(self) -> bool:
        return bool(self._connection.pgconn.transaction_status == TransactionStatus.ACTIVE)

    def _commits_each_statement(self) -> bool:
        # Without autocommit, the first statement begins the transaction.
        return bool(
            self._connection.autocommit
            and self._connection.pgconn.transaction_status == TransactionStatus.IDLE
            and self._connection.pgconn.pipeline_status == PipelineStatus.OFF
        )

    async def _execute(self, statement: str, parameters: Parameters) -> Any:
        # The connection's own cursor and row factories may use other placeholders and row types.
        cursor_type: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        cursor = cursor_type(self._connection, row_factory=tuple_row)
        return await resolve(cursor.execute(to_pyformat(statement), parameters))


class _CommitGuard:
    """Wraps the method through which a connection and its blocks end a transaction. psycopg has no hook for that."""

    def __init__(self, connection: Any) -> None:
        self.unfinished_publishes: set[object] = set()
        self._connection: Any = ref(connection)

    def __call__(self, command: object, *arguments: object, **options: object) -> Any:
        connection = self._connection()
        if command == b"COMMIT" and self.unfinished_publishes:
            connection.pgconn.finish()
            raise CheckbackError(UNFINISHED_PUBLISH)
        if command == b"ROLLBACK":
            self.unfinished_publishes.clear()
        return type(connection)._exec_command(connection, command, *arguments, **options)
