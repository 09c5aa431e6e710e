"""Recognises the caller's database library. All libraries are optional, so this module imports them lazily."""

import sys
from contextlib import nullcontext
from typing import Any

from ._sql import Transaction


def current_transaction(connection: object, is_async: bool) -> Transaction:
    """Raises TypeError for a connection that the calling API cannot use."""
    transaction = _find_transaction(connection)
    name = type(connection).__name__
    if transaction is None:
        raise TypeError(f"pass a connection of psycopg 3 or Django, or a SQLAlchemy session or connection; got {name}")
    if transaction.is_async and not is_async:
        raise TypeError(f"{name} is asynchronous: use AsyncPublisher, AsyncInbox or `apublished`, with `await`")
    if is_async and not transaction.is_async:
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


def _is_instance(value: object, module: str, *classes: str) -> bool:
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))
