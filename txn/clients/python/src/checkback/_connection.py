"""Recognises the caller's database library. All libraries are optional, so this module imports them lazily."""

import sys
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, TypeAlias

from ._sql import Transaction

if TYPE_CHECKING:
    import psycopg
    import sqlalchemy.orm

Connection: TypeAlias = (
    "psycopg.Connection[Any] | sqlalchemy.Connection | sqlalchemy.orm.Session | sqlalchemy.orm.scoped_session[Any]"
)


def current_transaction(connection: Any) -> Transaction:
    if "django.db" in sys.modules:
        from . import _django

        _django.reject_driver_connection(connection)
        is_proxy = _is_instance(connection, "django.utils.connection", "ConnectionProxy")
        if is_proxy or _is_instance(connection, "django.db.backends.base.base", "BaseDatabaseWrapper"):
            connection = _django.driver_connection(connection)
    if _is_instance(connection, "psycopg", "Connection"):
        from ._psycopg import PsycopgTransaction

        return PsycopgTransaction(connection)
    is_session = _is_instance(connection, "sqlalchemy.orm", "Session", "scoped_session")
    if is_session or _is_instance(connection, "sqlalchemy", "Connection"):
        from ._sqlalchemy import SqlAlchemyTransaction

        return SqlAlchemyTransaction(connection)
    raise TypeError(
        "expected a connection of psycopg 3 or Django, or a SQLAlchemy Session or Connection, "
        f"got {type(connection).__name__}; asyncio connections are not supported"
    )


def transaction_block(connection: Any) -> AbstractContextManager[object]:
    """Begins a transaction on psycopg, whose pools hand out idle connections. SQLAlchemy's `begin` has done so."""
    block: AbstractContextManager[object] = (
        connection.transaction() if _is_instance(connection, "psycopg", "Connection") else nullcontext()
    )
    return block


def _is_instance(value: object, module: str, *classes: str) -> bool:
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))
