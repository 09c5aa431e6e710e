"""Follows an inbox's transactions through SQLAlchemy's events. A service that only publishes never imports this.

A session commits its connections one after the other. So an inbox row must be on the only one that writes.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import Session, SessionTransaction

from ._errors import CheckbackError, SetupError
from ._sql import is_read
from ._watchdog import current_watch

_HANDLER_COMMITS = "a handler must not commit, because the inbox commits after it: use `flush()`"

waiting_connections = WeakSet[Connection]()
_in_handler = WeakSet[Connection | Session]()
# An entry lasts until the transaction ends, because the commit flushes the handler's objects.
_inbox_connections = WeakKeyDictionary[Session, Connection]()
_sessions_by_other_connection = WeakKeyDictionary[Connection, ref[Session]]()


@contextmanager
def guard_handler(connection: Connection, session: Session | None) -> Iterator[None]:
    """Rejects a commit in the handler, and its session's writes to another database."""
    owners: list[Connection | Session] = [connection]
    if session is not None:
        owners.append(session)
        _inbox_connections[session] = connection
    _in_handler.update(owners)
    try:
        yield
    finally:
        _in_handler.difference_update(owners)


def watch_pings(dialect: Any) -> None:
    """With `pool_pre_ping`, a silent connection blocks before the inbox gets it. No event precedes a ping."""

    def ping(connection: Any) -> Any:
        if (watch := current_watch.get()) and not watch.label:
            watch.attach(dialect.get_driver_connection(connection))
        return type(dialect).do_ping(dialect, connection)

    vars(dialect).setdefault("do_ping", ping)


@event.listens_for(Session, "before_commit")
def _check_session_commit(session: Session) -> None:
    if session in _in_handler and not session.in_nested_transaction():
        raise CheckbackError(_HANDLER_COMMITS)


@event.listens_for(Engine, "commit")
def _check_connection_commit(connection: Connection) -> None:
    if connection in _in_handler:
        # SQLAlchemy sends no ROLLBACK after a failed commit, so the next commit would include these statements.
        connection.invalidate()
        raise CheckbackError(_HANDLER_COMMITS)


@event.listens_for(Session, "after_begin")
def _register_other_connection(session: Session, _: SessionTransaction, connection: Connection) -> None:
    if _inbox_connections.get(session, connection) is not connection:
        _sessions_by_other_connection[connection] = ref(session)


@event.listens_for(Session, "after_transaction_end")
def _forget_session(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        _inbox_connections.pop(session, None)


@event.listens_for(Engine, "before_cursor_execute")
def _check_write(connection: Connection, cursor: object, statement: str, *_: object) -> None:
    reference = _sessions_by_other_connection.get(connection)
    session = reference() if reference else None
    if session is not None and session in _inbox_connections and not session.twophase and not is_read(statement):
        raise SetupError("a handler's session can write to only one database: use a session for each database")


@event.listens_for(Engine, "commit")
@event.listens_for(Engine, "rollback")
@event.listens_for(Engine, "before_cursor_execute")
def _before_statement(connection: Connection, *_: object) -> None:
    waiting_connections.add(connection)


@event.listens_for(Engine, "after_cursor_execute")
def _after_statement(connection: Connection, *_: object) -> None:
    waiting_connections.discard(connection)


@event.listens_for(Engine, "handle_error")
def _after_error(context: Any) -> None:
    if context.connection is not None:
        waiting_connections.discard(context.connection)
