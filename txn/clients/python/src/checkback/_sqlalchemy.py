"""Runs the contract's statements on a synchronous or asynchronous session or connection of SQLAlchemy 2."""

from collections.abc import Callable
from typing import Any, TypeVar, cast
from weakref import WeakSet

from sqlalchemy import Connection, event, text
from sqlalchemy.orm import Session

from ._errors import CheckbackError, NoTransactionError
from ._sql import Dialect, Parameters, Transaction, dialect_of

T = TypeVar("T")

_aborted_transactions: WeakSet[object] = WeakSet()


class SqlAlchemyTransaction(Transaction):
    def __init__(self, owner: Any, is_async: bool) -> None:
        self.is_async = is_async
        self._owner = owner
        self._connection: Connection | None = None

    async def join(self) -> Dialect:
        return await self._run(_join)

    async def write(self, statement: str, parameters: Parameters) -> bool:
        clause = text(statement).execution_options(preserve_rowcount=True)
        return await self._run(lambda connection: connection.execute(clause, parameters).rowcount == 1)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        return await self._run(lambda connection: connection.execute(text(statement), parameters).first())

    def prevent_commit(self) -> None:
        owner = self._owner
        if self.is_async:
            owner = owner.sync_session if hasattr(owner, "sync_session") else owner.sync_connection
        _aborted_transactions.add(owner.get_transaction() or owner.begin())
        name = "before_commit" if isinstance(owner, Session) else "commit"
        if not event.contains(owner, name, _reject_aborted_commit):
            event.listen(owner, name, _reject_aborted_commit)

    async def abort(self) -> None:
        # A session that got no connection could still commit its pending objects on another one.
        self.prevent_commit()
        connection = self._connection
        if connection is not None and not connection.closed:
            # SQLAlchemy closes the connection, and rejects statements and commits until the caller rolls back.
            await self._with_sync_owner(lambda _: connection.invalidate())

    async def _run(self, operation: Callable[[Connection], T]) -> T:
        def connect_and_run(owner: Connection | Session) -> T:
            self._connection = owner.connection() if isinstance(owner, Session) else owner
            return operation(self._connection)

        return await self._with_sync_owner(connect_and_run)

    async def _with_sync_owner(self, operation: Callable[[Connection | Session], T]) -> T:
        return cast(T, await self._owner.run_sync(operation)) if self.is_async else operation(self._owner)


def _join(connection: Connection) -> Dialect:
    driver_connection = connection.connection.dbapi_connection
    assert driver_connection is not None, "a checked-out connection has a driver connection"
    if connection.dialect.detect_autocommit_setting(driver_connection):
        raise NoTransactionError("the connection is in autocommit mode: use another isolation level")
    return dialect_of(connection.dialect.name)


def _reject_aborted_commit(owner: Connection | Session) -> None:
    if owner.get_transaction() in _aborted_transactions:
        if isinstance(owner, Connection):
            # SQLAlchemy sends no ROLLBACK after a failed commit, so the next commit would include these statements.
            owner.invalidate()
        raise CheckbackError("this transaction cannot commit, because a publish failed in it: roll it back")
