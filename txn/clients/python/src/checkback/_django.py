"""Finds the psycopg connection on which Django runs its transaction."""

from typing import Any

from django.conf import settings
from django.db import connections

from ._errors import NoTransactionError, SetupError


def driver_connection(connection: Any) -> Any:
    if connection.get_autocommit():
        raise NoTransactionError(
            "the connection is in autocommit mode: put your statements and the publish in one "
            f"`with django.db.transaction.atomic(using={connection.alias!r}):`"
        )
    if connection.Database.__name__ != "psycopg":
        connection.close()
        raise SetupError(f"with Django, use PostgreSQL and psycopg 3 instead of {connection.Database.__name__}")
    return connection.connection


def reject_driver_connection(candidate: Any) -> None:
    """The caller may be in psycopg's `transaction()` block, which commits by itself at the start of `atomic()`."""
    if not settings.configured:
        return
    for connection in connections.all(initialized_only=True):
        if connection.connection is not None and connection.connection is candidate:
            candidate.close()
            raise SetupError(
                f"this connection belongs to Django: pass `django.db.connections[{connection.alias!r}]`, "
                "and use `atomic()` instead of the driver's own transactions"
            )
