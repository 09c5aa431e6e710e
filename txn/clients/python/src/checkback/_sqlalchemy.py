"""Runs the contract's statements on a Session or Connection of SQLAlchemy 2."""

from typing import Any

from sqlalchemy import Connection, event, text
from sqlalchemy.orm import Session, scoped_session

from ._errors import CheckbackError, NoTransactionError, SetupError
from ._sql import Dialect, Parameters

_ABORTED = "checkback.aborted_transaction"


class SqlAlchemyTransaction:
    def __init__(self, owner: Connection | Session | scoped_session[Any]) -> None:
        self._owner: Connection | Session = owner() if isinstance(owner, scoped_session) else owner
        try:
            self._connection = self._owner.connection() if isinstance(self._owner, Session) else self._owner
            if not self._connection.in_transaction():
                # The first statement would begin it, but `abort` needs it even if no statement has run.
                self._connection.begin()
            is_autocommit = _is_autocommit(self._connection)
        except BaseException:
            # The session's pending objects could still be committed on another connection.
            _abort(self._owner)
            raise
        if is_autocommit:
            # SQLAlchemy accepts `begin()` in this mode, so the caller may count on a transaction.
            self.abort()
            raise NoTransactionError("the connection is in autocommit mode: use another isolation level")

    def dialect(self) -> Dialect:
        name = self._connection.dialect.name
        if name == "postgresql":
            return "postgresql"
        if name in ("mysql", "mariadb"):
            return "mysql"
        raise SetupError(f"the database {name} is not supported: use PostgreSQL, MySQL or MariaDB")

    def insert(self, statement: str, parameters: Parameters) -> bool:
        options = {"preserve_rowcount": True}
        return self._connection.execute(text(statement), parameters, execution_options=options).rowcount == 1

    def select(self, statement: str, parameters: Parameters) -> Any:
        return self._connection.scalar(text(statement), parameters)

    def abort(self) -> None:
        _abort(self._connection)
        _abort(self._owner)


def _is_autocommit(connection: Connection) -> bool:
    driver_connection = connection.connection.dbapi_connection
    assert driver_connection is not None, "a checked-out connection has a driver connection"
    return connection.dialect.detect_autocommit_setting(driver_connection)


def _abort(owner: Connection | Session) -> None:
    if isinstance(owner, Session):
        owner.info[_ABORTED] = owner.get_transaction()
        if not event.contains(owner, "before_commit", _reject_aborted_commit):
            event.listen(owner, "before_commit", _reject_aborted_commit)
    elif not owner.closed:
        # SQLAlchemy closes the connection, and rejects statements and commits until the caller rolls back.
        owner.invalidate()


def _reject_aborted_commit(session: Session) -> None:
    if session.info[_ABORTED] is session.get_transaction():
        raise CheckbackError("this transaction cannot commit, because a publish failed in it: roll it back")
