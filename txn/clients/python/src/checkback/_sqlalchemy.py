"""Runs the contract's statements on a synchronous or asynchronous session or connection of SQLAlchemy 2."""

from collections.abc import Callable
from contextlib import closing
from functools import lru_cache, partial
from typing import Any, TypeVar, cast

from sqlalchemy import Connection, TextClause, event, insert, table, text
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session

from ._errors import CheckbackError, NoTransactionError, SetupError
from ._sql import MAX_CACHED_STATEMENTS, Dialect, Parameters, Transaction, dialect_of, replace_parameters

T = TypeVar("T")

# A session's own `get_bind` may send everything but writes to a replica.
_WRITE = insert(table("checkback_outbox"))
_RESET_STATEMENT = "checkback_reset_statement"
_NO_DEFAULT_BIND = "the session has no default database: pass `session.connection(bind_arguments=...)` instead"


class SqlAlchemyTransaction(Transaction):
    def __init__(self, owner: Any, is_async: bool) -> None:
        self.is_async = is_async
        self._owner = owner
        self._connection: Connection | None = None

    async def join(self) -> Dialect:
        return await self._run(_join)

    async def write(self, statement: str, parameters: Parameters) -> int:
        return await self._run(lambda connection: connection.execute(_clause(statement), parameters).rowcount)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        return await self._run(lambda connection: connection.execute(_clause(statement), parameters).all())

    async def flush(self) -> None:
        await self._with_sync_owner(_flush)

    async def ping(self) -> None:
        # A failed flush has ended the transaction, so no statement can run. The rollback raises any later loss.
        if self._connection is None or self._connection.invalidated or self._connection.closed:
            raise CheckbackError("the connection is lost")

    async def discard_connections(self) -> None:
        await self._run(_discard)

    async def run_after_end(self, statement: str) -> None:
        await self._run(partial(_run_at_reset, statement))

    async def forbid_commit(self) -> Callable[[], None]:
        connection = await self._run(lambda connection: connection)
        event.listen(connection, "commit", _reject_commit)
        return partial(event.remove, connection, "commit", _reject_commit)

    async def _run(self, operation: Callable[[Connection], T]) -> T:
        def connect_and_run(owner: Connection | Session) -> T:
            if self._connection is None:
                self._connection = _connection_of(owner) if isinstance(owner, Session) else owner
            return operation(self._connection)

        return await self._with_sync_owner(connect_and_run)

    async def _with_sync_owner(self, operation: Callable[[Connection | Session], T]) -> T:
        return cast(T, await self._owner.run_sync(operation)) if self.is_async else operation(self._owner)


@lru_cache(MAX_CACHED_STATEMENTS)
def _clause(statement: str) -> TextClause:
    return text(replace_parameters(statement.replace(":", r"\:"), r":\1")).execution_options(preserve_rowcount=True)


def _connection_of(session: Session) -> Connection:
    if isinstance(session, ShardedSession):
        raise SetupError(_NO_DEFAULT_BIND)
    try:
        return session.connection(bind_arguments={"clause": _WRITE})
    except UnboundExecutionError as error:
        raise SetupError(_NO_DEFAULT_BIND) from error


def _join(connection: Connection) -> Dialect:
    dialect = dialect_of(connection.dialect.name)
    if not connection.in_transaction():
        connection.begin()
    pooled: Any = connection.connection
    # SQLAlchemy's recipe for savepoints on SQLite puts the driver in autocommit mode, and sends BEGIN in an event.
    has_begun = dialect == "sqlite" and pooled.driver_connection.in_transaction
    if not has_begun and connection.dialect.detect_autocommit_setting(pooled.dbapi_connection):
        raise NoTransactionError("the connection is in autocommit mode: use another isolation level")
    return dialect


def _flush(owner: Connection | Session) -> None:
    if isinstance(owner, Session) and (owner.dirty or owner.deleted):
        owner.flush()


def _discard(connection: Connection) -> None:
    connection.invalidate()
    connection.engine.dispose()


def _reject_commit(connection: Connection) -> None:
    # SQLAlchemy sends no ROLLBACK after a failed commit, so the next commit would include these statements.
    connection.invalidate()
    raise CheckbackError("a handler must not commit, because the inbox commits after it: use `flush()`")


def _run_at_reset(statement: str, connection: Connection) -> None:
    """The end of a transaction returns its connection to the pool at once, so only the pool's event comes in time."""
    connection.info[_RESET_STATEMENT] = statement
    if not event.contains(connection.engine.pool, "reset", _reset):
        event.listen(connection.engine.pool, "reset", _reset)


def _reset(dbapi_connection: Any, record: Any, state: Any) -> None:
    if not state.terminate_only and (statement := record.info.pop(_RESET_STATEMENT, None)):
        with closing(dbapi_connection.cursor()) as cursor:
            cursor.execute(statement)
