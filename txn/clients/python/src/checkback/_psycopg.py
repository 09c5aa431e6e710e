"""Runs the contract's statements on a synchronous or asynchronous connection of psycopg 3."""

from typing import Any

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus, PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ._coroutines import resolve
from ._errors import NoTransactionError
from ._sql import Dialect, Parameters, Transaction, to_pyformat


class PsycopgTransaction(Transaction):
    def __init__(self, connection: Any) -> None:
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        self._connection = connection
        self._cursor: Any = None

    def block(self) -> Any:
        # A pool hands out idle connections.
        return self._connection.transaction()

    async def join(self) -> Dialect:
        # Without autocommit, the first statement begins the transaction. In a pipeline, the status lags.
        if (
            self._connection.autocommit
            and self._connection.pgconn.transaction_status == TransactionStatus.IDLE
            and self._connection.pgconn.pipeline_status == PipelineStatus.OFF
        ):
            block = "async with" if self.is_async else "with"
            raise NoTransactionError(
                "the connection is in autocommit mode: "
                f"put your statements and the publish in one `{block} connection.transaction():`"
            )
        return "postgres"

    async def write(self, statement: str, parameters: Parameters) -> int:
        cursor = await self._execute(statement, parameters)
        return int(cursor.rowcount)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        cursor = await self._execute(statement, parameters)
        return await resolve(cursor.fetchall())

    async def execute(self, statement: str) -> None:
        if self.is_async:
            return await super().execute(statement)
        # One call of libpq releases the GIL once, and needs a fraction of a cursor's CPU time.
        result = self._connection.pgconn.exec_(statement.encode())
        if result.status != ExecStatus.COMMAND_OK:
            raise _error_of(result)

    async def discard_connections(self) -> None:
        # With psycopg_pool's `close_returns`, the connection would stay usable after `close()`.
        self._connection.pgconn.finish()

    async def _execute(self, statement: str, parameters: Parameters) -> Any:
        if self._cursor is None:
            self._cursor = self._new_cursor()
        # Without parameters, psycopg does not parse the statement.
        text, values = (to_pyformat(statement), parameters) if parameters else (statement, None)
        executed = self._cursor.execute(text, values)
        if self.is_async:
            await executed
        return self._cursor

    def _new_cursor(self) -> Any:
        cursor = self._connection.cursor(row_factory=tuple_row)
        if isinstance(cursor, (psycopg.RawCursor, psycopg.AsyncRawCursor)):
            # A raw cursor has other placeholders.
            cursor_type: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
            return cursor_type(self._connection, row_factory=tuple_row)
        return cursor


def _error_of(result: Any) -> psycopg.Error:
    text = result.error_message.decode(errors="replace").strip()
    try:
        return psycopg.errors.lookup((result.error_field(DiagnosticField.SQLSTATE) or b"").decode())(text)
    except KeyError:  # A lost connection has no SQLSTATE.
        return psycopg.OperationalError(text)
