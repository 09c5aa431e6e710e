"""Runs the contract's statements on a synchronous or asynchronous connection of psycopg 3."""

from collections.abc import Generator
from inspect import unwrap
from typing import Any
from weakref import ref

import psycopg
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ._coroutines import resolve
from ._errors import NoTransactionError
from ._sql import Dialect, Parameters, Transaction, to_pyformat

_Steps = Generator[Any, Any, Any]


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

    async def write(self, statement: str, parameters: Parameters) -> bool:
        cursor = await self._execute(statement, parameters)
        return bool(cursor.rowcount == 1)

    async def select_all(self, statement: str, parameters: Parameters) -> Any:
        cursor = await self._execute(statement, parameters)
        return await resolve(cursor.fetchall())

    async def discard_connections(self) -> None:
        # With psycopg_pool's `close_returns`, the connection would stay usable after `close()`.
        self._connection.pgconn.finish()

    async def driver_connection(self) -> Any:
        # Each tracing agent may wrap the connection in a proxy.
        connection = unwrap(self._connection)
        if not isinstance(connection.wait, _TrackedWait):
            connection.wait = _TrackedWait(connection)
        self._wait: _TrackedWait = connection.wait
        return connection

    def is_waiting(self) -> bool:
        # The status is also ACTIVE while the handler works on a row of `stream()` or `copy()`.
        return bool(self._wait.is_running and self._connection.pgconn.transaction_status == TransactionStatus.ACTIVE)

    async def _execute(self, statement: str, parameters: Parameters) -> Any:
        cursor = self._connection.cursor(row_factory=tuple_row)
        if isinstance(cursor, psycopg.RawCursor | psycopg.AsyncRawCursor):
            # A raw cursor has other placeholders.
            cursor_type: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
            cursor = cursor_type(self._connection, row_factory=tuple_row)
        await resolve(cursor.execute(to_pyformat(statement), parameters))
        return cursor


class _TrackedWait:
    """Wraps `wait` of an inbox's connection for the watchdog, because psycopg has no hook."""

    def __init__(self, connection: Any) -> None:
        self.is_running = False
        self._connection: Any = ref(connection)

    def __call__(self, steps: _Steps, *arguments: object, **options: object) -> Any:
        connection = self._connection()
        return type(connection).wait(connection, self._track(steps), *arguments, **options)

    def _track(self, steps: _Steps) -> _Steps:
        self.is_running = True
        try:
            return (yield from steps)
        finally:
            self.is_running = False
