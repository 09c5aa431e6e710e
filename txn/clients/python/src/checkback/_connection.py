"""Recognises the caller's database library. Both libraries are optional, so this module imports them lazily."""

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
    if _is_instance(connection, "psycopg", "Connection"):
        from ._psycopg import PsycopgTransaction

        return PsycopgTransaction(connection)
    is_session = _is_instance(connection, "sqlalchemy.orm", "Session", "scoped_session")
    if is_session or _is_instance(connection, "sqlalchemy", "Connection"):
        from ._sqlalchemy import SqlAlchemyTransaction

        return SqlAlchemyTransaction(connection)
    raise TypeError(
        f"expected a psycopg 3 Connection, or a SQLAlchemy Session or Connection, got {type(connection).__name__}; "
        "asyncio connections are not supported"
    )


def transaction_block(connection: Any) -> AbstractContextManager[object]:
    """Begins a transaction on psycopg, whose pools hand out idle connections. SQLAlchemy's `begin` has done so."""
    block: AbstractContextManager[object] = (
        connection.transaction() if _is_instance(connection, "psycopg", "Connection") else nullcontext()
    )
    return block


def _is_instance(value: object, module: str, *classes: str) -> bool:
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))
