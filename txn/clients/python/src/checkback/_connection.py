"""Recognises the caller's database library. All libraries are optional, so this module imports them lazily."""

import sys
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from ._sql import Transaction


def current_transaction(connection: object, is_async: bool) -> Transaction:
    """Raises TypeError for a connection that the calling API cannot use."""
    # Unlike `type`, this sees through the proxy of a tracing agent.
    kind: type = connection.__class__
    adapter = _adapter_of(kind)
    name = kind.__name__
    if adapter is None:
        raise TypeError(f"pass a connection of psycopg 3 or Django, or a SQLAlchemy session or connection; got {name}")
    transaction = adapter(connection)
    if transaction.is_async and not is_async:
        raise TypeError(f"{name} is asynchronous: use AsyncPublisher, AsyncInbox or `apublished`, with `await`")
    if is_async and not transaction.is_async:
        raise TypeError(f"{name} is synchronous: use Publisher, Inbox or `published`")
    return transaction


@lru_cache
def _adapter_of(kind: type) -> Callable[[Any], Transaction] | None:
    if _is_subclass(kind, "psycopg", "BaseConnection"):
        from ._psycopg import PsycopgTransaction

        return PsycopgTransaction
    is_proxy = _is_subclass(kind, "django.utils.connection", "ConnectionProxy")
    if is_proxy or _is_subclass(kind, "django.db.backends.base.base", "BaseDatabaseWrapper"):
        from ._django import DjangoTransaction

        return DjangoTransaction
    is_async = _is_subclass(kind, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session", "AsyncConnection")
    is_session = _is_subclass(kind, "sqlalchemy.orm", "Session", "scoped_session")
    if is_async or is_session or _is_subclass(kind, "sqlalchemy", "Connection"):
        from ._sqlalchemy import SqlAlchemyTransaction

        # Calling a scoped session returns the current session.
        return lambda owner: SqlAlchemyTransaction(owner() if callable(owner) else owner, is_async)
    return None


def _is_subclass(kind: type, module: str, *classes: str) -> bool:
    return issubclass(kind, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))
