"""Recognises the caller's database library. All libraries are optional, so this module imports them lazily."""

import sys
from contextlib import nullcontext, suppress
from importlib import import_module
from typing import Any

from ._sql import Transaction


def track_writes() -> None:
    """Installs the event listeners early, because SQLAlchemy cannot tell later which connections have written."""
    if "sqlalchemy" in sys.modules and not sys.modules["sqlalchemy"].__version__.startswith("1."):
        import_module("._sqlalchemy", __package__)


def current_transaction(connection: object, is_async: bool) -> Transaction:
    """Rejects a connection that the calling API cannot use, and keeps its transaction from committing."""
    if "django.db" in sys.modules:
        from ._django import reject_driver_connection

        reject_driver_connection(connection)
    transaction = _find_transaction(connection)
    name = type(connection).__name__
    if transaction is None:
        # The caller may have passed a cursor or a transaction, so also try its session or connection.
        for owner in (connection, getattr(connection, "session", None), getattr(connection, "connection", None)):
            with suppress(Exception):
                _prevent_commit(owner)
        raise TypeError(f"pass a connection of psycopg 3 or Django, or a SQLAlchemy session or connection; got {name}")
    if transaction.is_async != is_async:
        transaction.prevent_commit()
        if transaction.is_async:
            raise TypeError(f"{name} is asynchronous: use AsyncPublisher, AsyncInbox or `apublished`, with `await`")
        raise TypeError(f"{name} is synchronous: use Publisher, Inbox or `published`")
    return transaction


def transaction_block(connection: Any) -> Any:
    """Begins a transaction on psycopg, whose pools hand out idle connections. SQLAlchemy's `begin` has done so."""
    return connection.transaction() if _is_instance(connection, "psycopg", "BaseConnection") else nullcontext()


def _find_transaction(connection: Any) -> Transaction | None:
    if _is_instance(connection, "psycopg", "BaseConnection"):
        from ._psycopg import PsycopgTransaction

        return PsycopgTransaction(connection)
    is_proxy = _is_instance(connection, "django.utils.connection", "ConnectionProxy")
    if is_proxy or _is_instance(connection, "django.db.backends.base.base", "BaseDatabaseWrapper"):
        from ._django import DjangoTransaction

        return DjangoTransaction(connection)
    is_async = _is_instance(
        connection, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session", "AsyncConnection"
    )
    is_session = _is_instance(connection, "sqlalchemy.orm", "Session", "scoped_session")
    if is_async or is_session or _is_instance(connection, "sqlalchemy", "Connection"):
        from ._sqlalchemy import SqlAlchemyTransaction

        # Calling a scoped session returns the current session.
        return SqlAlchemyTransaction(connection() if callable(connection) else connection, is_async)
    return None


def _prevent_commit(owner: Any) -> None:
    if transaction := _find_transaction(owner):
        transaction.prevent_commit()
    elif hasattr(owner, "cursor"):
        # This is the connection of another driver. asyncpg's `close` would need an `await`.
        getattr(owner, "terminate", owner.close)()


def _is_instance(value: object, module: str, *classes: str) -> bool:
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))
