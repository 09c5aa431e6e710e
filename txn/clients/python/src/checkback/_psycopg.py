"""Runs the contract's statements on a connection of psycopg 3."""

import re
from typing import Any

import psycopg
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ._errors import NoTransactionError, SetupError
from ._sql import Dialect, Parameters


class PsycopgTransaction:
    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        is_pipelined = connection.pgconn.pipeline_status != PipelineStatus.OFF
        is_idle = connection.info.transaction_status == TransactionStatus.IDLE
        # Without autocommit, the first statement begins the transaction.
        if connection.autocommit and is_idle and not is_pipelined:
            raise NoTransactionError(
                "the connection is in autocommit mode: "
                "put your statements and the publish in one `with connection.transaction():`"
            )
        self._connection = connection
        self._is_pipelined = is_pipelined

    def dialect(self) -> Dialect:
        return "postgresql"

    def insert(self, statement: str, parameters: Parameters) -> bool:
        with self._execute(statement, parameters) as cursor:
            return cursor.rowcount == 1

    def select(self, statement: str, parameters: Parameters) -> Any:
        with self._execute(statement, parameters) as cursor:
            row = cursor.fetchone()
            return row[0] if row else None

    def abort(self) -> None:
        # A failing statement is not enough: a rollback to a savepoint would make the transaction usable again.
        # `close()` is not enough either: with psycopg_pool's `close_returns`, the connection stays usable.
        self._connection.pgconn.finish()

    def _execute(self, statement: str, parameters: Parameters) -> psycopg.Cursor[tuple[Any, ...]]:
        if self._is_pipelined:
            raise SetupError("pipeline mode is not supported, because the marker must be written before the send")
        # The connection's own cursor and row factories may use other placeholders and row types.
        cursor = psycopg.Cursor(self._connection, row_factory=tuple_row)
        return cursor.execute(re.sub(r":(\w+)", r"%(\1)s", statement).encode(), parameters)
