"""Runs the contract's statements on a synchronous or asynchronous connection of psycopg 3."""

from typing import Any

import psycopg
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ._coroutines import resolve
from ._errors import NoTransactionError
from ._sql import Dialect, Parameters, Transaction, to_pyformat


class PsycopgTransaction(Transaction):
    def __init__(self, connection: Any) -> None:
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        self._connection = connection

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

    async def discard_connections(self) -> None:
        # With psycopg_pool's `close_returns`, the connection would stay usable after `close()`.
        self._connection.pgconn.finish()

    async def _execute(self, statement: str, parameters: Parameters) -> Any:
        cursor = self._connection.cursor(row_factory=tuple_row)
        if isinstance(cursor, psycopg.RawCursor | psycopg.AsyncRawCursor):
            # A raw cursor has other placeholders.
            cursor_type: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
            cursor = cursor_type(self._connection, row_factory=tuple_row)
        await resolve(cursor.execute(to_pyformat(statement), parameters))
        return cursor
