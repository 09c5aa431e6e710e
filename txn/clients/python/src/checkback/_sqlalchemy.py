"""Runs the contract's statements on a synchronous or asynchronous session or connection of SQLAlchemy 2."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import lru_cache
from typing import Any, TypeVar, cast

from sqlalchemy import Connection, TextClause, insert, table, text
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session

from ._errors import NoTransactionError, SetupError
from ._sql import Dialect, Parameters, Transaction, dialect_of

T = TypeVar("T")

# A session's own `get_bind` may send everything but writes to a replica.
_WRITE = insert(table("checkback_outbox"))
_NO_DEFAULT_BIND = "the session has no default database: pass `session.connection(bind_arguments=...)` instead"


class SqlAlchemyTransaction(Transaction):
    """Only the methods for the inbox import `_sqlalchemy_guard`, whose listeners run for each statement."""

    def __init__(self, owner: Any, is_async: bool) -> None:
        self.is_async = is_async
        self._owner = owner
        self._connection: Connection | None = None

    async def join(self) -> Dialect:
        return await self._run(_join)

    async def write(self, statement: str, parameters: Parameters) -> bool:
        return await self._run(lambda connection: connection.execute(_clause(statement), parameters).rowcount == 1)

    async def select_all(self, statement: str, parameters: Parameters) -> Any:
        return await self._run(lambda connection: connection.execute(_clause(statement), parameters).all())

    async def flush(self) -> None:
        await self._with_sync_owner(_flush)

    async def discard_connections(self) -> None:
        await self._run(_discard)

    def forbid_commit(self) -> AbstractContextManager[None]:
        from ._sqlalchemy_guard import guard_handler

        assert self._connection, "the inbox has joined the transaction"
        owner = getattr(self._owner, "sync_session", self._owner)
        return guard_handler(self._connection, owner if isinstance(owner, Session) else None)

    async def driver_connection(self) -> Any:
        from ._sqlalchemy_guard import watch_pings

        connection = await self._run(lambda connection: connection)
        watch_pings(connection.dialect)
        return connection.connection.driver_connection

    def is_waiting(self) -> bool:
        from ._sqlalchemy_guard import waiting_connections

        return self._connection in waiting_connections

    async def _run(self, operation: Callable[[Connection], T]) -> T:
        def connect_and_run(owner: Connection | Session) -> T:
            if self._connection is None:
                self._connection = _connection_of(owner) if isinstance(owner, Session) else owner
            return operation(self._connection)

        return await self._with_sync_owner(connect_and_run)

    async def _with_sync_owner(self, operation: Callable[[Connection | Session], T]) -> T:
        return cast(T, await self._owner.run_sync(operation)) if self.is_async else operation(self._owner)


@lru_cache
def _clause(statement: str) -> TextClause:
    return text(statement).execution_options(preserve_rowcount=True)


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
