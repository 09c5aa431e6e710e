"""Runs the contract's statements on a synchronous or asynchronous session or connection of SQLAlchemy 2."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar, cast
from weakref import WeakSet

from sqlalchemy import Connection, Engine, event, text
from sqlalchemy.orm import Session

from ._errors import NoTransactionError
from ._sql import Dialect, Parameters, Transaction, dialect_of
from ._sqlalchemy_guard import choose_connection, guard_of
from ._watchdog import current_watch

T = TypeVar("T")

_waiting_connections = WeakSet[Connection]()


class SqlAlchemyTransaction(Transaction):
    def __init__(self, owner: Any, is_async: bool) -> None:
        self.is_async = is_async
        self._owner = owner
        if is_async:
            owner = owner.sync_session if hasattr(owner, "sync_session") else owner.sync_connection
        self._sync_owner: Connection | Session = owner
        self._guard = guard_of(owner)
        self._connection: Connection | None = None
        self._is_tracked = False

    async def join(self) -> Dialect:
        dialect = await self._run(_join)
        if isinstance(self._sync_owner, Session):
            self._guard.writer = self._connection
        return dialect

    async def write(self, statement: str, parameters: Parameters) -> bool:
        clause = text(statement).execution_options(preserve_rowcount=True)
        return await self._run(lambda connection: connection.execute(clause, parameters).rowcount == 1)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        return await self._run(lambda connection: connection.execute(text(statement), parameters).first())

    def prevent_commit(self) -> None:
        if self._sync_owner.get_transaction() is None:
            self._sync_owner.begin()
        self._guard.unfinished_publishes.add("failed")

    async def abort(self) -> None:
        if self._has_ended():
            return
        # A session that got no connection could still commit its pending objects on another one.
        self.prevent_commit()
        connection = self._connection
        if connection is not None and not connection.closed:
            # SQLAlchemy closes the connection, and rejects statements and commits until the caller rolls back.
            await self._with_sync_owner(lambda _: connection.invalidate())

    async def discard_connections(self) -> None:
        await self.abort()
        if connection := self._connection:
            await self._with_sync_owner(lambda _: connection.engine.dispose())

    async def flush(self) -> None:
        session = self._sync_owner
        # A flush event's listener may publish, and SQLAlchemy rejects a flush inside a flush.
        if isinstance(session, Session) and (session.dirty or session.deleted) and not session._flushing:
            await self._with_sync_owner(lambda _: session.flush())

    def unfinished_publishes(self) -> set[object]:
        session = self._sync_owner
        # Without a transaction, a rollback has no event that would clear the set.
        if isinstance(session, Session) and session.autobegin and not session.in_transaction():
            session.begin()
        self._is_tracked = True
        return self._guard.unfinished_publishes

    def expect_commit(self, message_name: str) -> None:
        if self._has_ended():
            return
        owner = self._sync_owner
        if isinstance(owner, Session) and self._connection and (transaction := owner.get_transaction()):
            _, _, session_commits, _ = transaction._connections[self._connection]
            # A session that has joined a connection's transaction leaves it open when it closes.
            owner = owner if session_commits else self._connection
        guard_of(owner).uncommitted_messages.append(message_name)

    @contextmanager
    def forbid_commit(self) -> Iterator[None]:
        assert self._connection, "the inbox has joined the transaction"
        connection_guard = guard_of(self._connection)
        self._guard.is_in_handler = connection_guard.is_in_handler = True
        try:
            yield
        finally:
            self._guard.is_in_handler = connection_guard.is_in_handler = False

    async def driver_connection(self) -> Any:
        connection = await self._run(lambda connection: connection)
        _watch_pings(connection.dialect)
        return connection.connection.driver_connection

    def is_waiting(self) -> bool:
        return self._connection in _waiting_connections

    def _has_ended(self) -> bool:
        """Under `gather` or `shield`, a publish can outlive its transaction. It must not touch the next one."""
        return self._is_tracked and self not in self._guard.unfinished_publishes

    async def _run(self, operation: Callable[[Connection], T]) -> T:
        def connect_and_run(owner: Connection | Session) -> T:
            if self._has_ended():
                raise NoTransactionError("the transaction ended during the publish: await the publish inside it")
            self._connection = choose_connection(owner) if isinstance(owner, Session) else owner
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


def _watch_pings(dialect: Any) -> None:
    """With `pool_pre_ping`, a silent connection blocks before the inbox gets it. No event precedes a ping."""

    def ping(connection: Any) -> Any:
        if (watch := current_watch.get()) and not watch.label:
            watch.attach(dialect.get_driver_connection(connection))
        return type(dialect).do_ping(dialect, connection)

    vars(dialect).setdefault("do_ping", ping)


@event.listens_for(Engine, "commit")
@event.listens_for(Engine, "rollback")
@event.listens_for(Engine, "before_cursor_execute")
def _before_statement(connection: Connection, *_: object) -> None:
    _waiting_connections.add(connection)


@event.listens_for(Engine, "after_cursor_execute")
def _after_statement(connection: Connection, *_: object) -> None:
    _waiting_connections.discard(connection)


@event.listens_for(Engine, "handle_error")
def _after_error(context: Any) -> None:
    if context.connection is not None:
        _waiting_connections.discard(context.connection)
