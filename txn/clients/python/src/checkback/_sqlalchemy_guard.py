"""Follows SQLAlchemy's transactions through its events, and rejects the commits and writes that lose messages.

A session commits its connections one after the other. So a marker or an inbox row must be on the only one that writes.
"""

from typing import Any
from weakref import WeakKeyDictionary, ref

from sqlalchemy import Connection, Engine, event, update
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.orm import Session, SessionTransaction, object_mapper

from ._errors import UNFINISHED_PUBLISH, CheckbackError, SetupError, UncommittedMessages
from ._sql import is_read

_TWO_DATABASES = (
    "a transaction that publishes or handles a message can write to only one database: "
    "use a session for each database, and add your rows before you publish"
)


class Guard:
    """The state of a session's or connection's current transaction. It must not keep that owner alive."""

    def __init__(self, owner: Connection | Session) -> None:
        self.unfinished_publishes: set[object] = set()
        self.uncommitted_messages = UncommittedMessages()
        self.is_in_handler = False
        self.writer: Connection | None = None
        if isinstance(owner, Session):
            event.listen(owner, "before_commit", self._before_session_commit)
            event.listen(owner, "after_commit", self._after_session_decision)
            event.listen(owner, "after_rollback", self._after_session_decision)
            event.listen(owner, "after_transaction_end", self._after_session_transaction)
        else:
            event.listen(owner, "commit", self._before_connection_commit)
            event.listen(owner, "rollback", self._reset)
            event.listen(owner, "rollback_savepoint", self._fail_unfinished)
            self._log_at_close(owner)

    def _before_session_commit(self, session: Session) -> None:
        self._check_commit(is_savepoint=session.in_nested_transaction())
        # A commit that raises may have succeeded, so its messages must not be logged as lost.
        self._after_session_decision(session)

    def _after_session_decision(self, session: Session) -> None:
        if not session.in_nested_transaction():
            self.uncommitted_messages.clear()

    def _after_session_transaction(self, _: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            self.uncommitted_messages.log()
            self._reset()
        elif transaction.nested:
            self._fail_unfinished()

    def _fail_unfinished(self, *_: object) -> None:
        # A publish that is still running could write its marker after its savepoint has been rolled back. The extra
        # entry outlasts that publish, and so blocks the commit.
        if self.unfinished_publishes:
            self.unfinished_publishes.add("failed")

    def _before_connection_commit(self, connection: Connection) -> None:
        try:
            self._check_commit(is_savepoint=False)
        except CheckbackError:
            # SQLAlchemy sends no ROLLBACK after a failed commit, so the next commit would include these statements.
            connection.invalidate()
            raise
        finally:
            self._reset()

    def _check_commit(self, is_savepoint: bool) -> None:
        if self.unfinished_publishes:
            raise CheckbackError(UNFINISHED_PUBLISH)
        if self.is_in_handler and not is_savepoint:
            raise CheckbackError("a handler must not commit, because the inbox commits after it: use `flush()`")

    def _log_at_close(self, connection: Any) -> None:
        # SQLAlchemy fires the same event for `close` and `rollback`. Only `close` discards messages by accident, so
        # that method is wrapped to log them.
        def close() -> None:
            self.uncommitted_messages.log()
            type(connection).close(connection)

        connection.close = close

    def _reset(self, *_: object) -> None:
        self.unfinished_publishes.clear()
        self.uncommitted_messages.clear()
        self.writer = None


_guards = WeakKeyDictionary[Connection | Session, Guard]()
# The connections that have only read in their session's transaction. One that began before this import is missing.
_sessions_by_reader = WeakKeyDictionary[Connection, ref[Session]]()


def guard_of(owner: Connection | Session) -> Guard:
    if owner not in _guards:
        _guards[owner] = Guard(owner)
    return _guards[owner]


def choose_connection(session: Session) -> Connection:
    """Returns the connection that the session writes to, or else its default or only one."""
    bind = guard_of(session).writer or _choose_bind(session)
    # This call also sends the SAVEPOINT of a nested transaction, which SQLAlchemy defers.
    return session.connection(bind_arguments={"bind": bind})


def _choose_bind(session: Session) -> Connection | Engine:
    writers = _connections_of_pending_objects(session)
    transaction = session.get_transaction()
    connections = {entry[0] for entry in transaction._connections.values()} if transaction else set()
    writers |= {connection for connection in connections if connection not in _sessions_by_reader}
    if len(writers) == 1:
        return writers.pop()
    if writers and not session.twophase:
        raise SetupError(_TWO_DATABASES)
    try:
        # Only a ShardedSession has this function, and it has no default.
        if session.connection_callable is None:
            return session.get_bind()
    except UnboundExecutionError:
        pass
    if len(connections) == 1:
        return connections.pop()
    raise SetupError(
        "the session has no default database: add your rows first, or call `session.connection(bind_arguments=...)`"
    )


def _connections_of_pending_objects(session: Session) -> set[Connection]:
    # A flush would also reveal these connections, but it fails if the caller fills in an object after the publish.
    pending = [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
    if session.connection_callable:
        return {session.connection_callable(object_mapper(instance), instance) for instance in pending}
    return {
        session.connection(bind_arguments={"mapper": mapper, "clause": update(mapper)})
        for mapper in set(map(object_mapper, pending))
    }


@event.listens_for(Session, "after_begin")
def _register_reader(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if transaction.parent is None:
        _sessions_by_reader[connection] = ref(session)


@event.listens_for(Engine, "before_cursor_execute")
def _check_first_write(connection: Connection, cursor: object, statement: str, *_: object) -> None:
    reference = _sessions_by_reader.get(connection)
    session = reference() if reference else None
    if session is None or is_read(statement):
        return
    guard = _guards.get(session)
    if guard and guard.writer not in (None, connection) and not session.twophase:
        raise SetupError(_TWO_DATABASES)
    del _sessions_by_reader[connection]
