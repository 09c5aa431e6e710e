"""Inserts a message into the outbox table, in the caller's transaction. The relay reads the table."""

from collections.abc import Iterable, Mapping
from datetime import timedelta

from . import _sql, _telemetry
from ._connection import current_transaction
from ._coroutines import run_sync
from ._errors import SetupError
from ._message import Body, outbox_row


class Publisher:
    """Publishes as a producer group, which `mq relay --group` must name.

    It holds no connection, so threads and forked processes can share it.
    """

    def __init__(self, group: str = "default") -> None:
        self.group = group

    def publish(
        self,
        connection: object,
        topic: str,
        body: Body,
        *,
        tag: str | None = None,
        keys: str | Iterable[str] = (),
        properties: Mapping[str, str] | None = None,
        delay: timedelta = timedelta(),
        order_key: str | None = None,
    ) -> None:
        """Inserts a message, which the relay publishes if and only if the connection's transaction commits.

        `connection` belongs to psycopg 3 or Django, or is a SQLAlchemy Session or Connection. A dict, a list, a
        dataclass or a Pydantic model is sent as JSON. A message has either a `delay` or an `order_key`: messages of one
        key arrive in commit order.

        Raises NoTransactionError, SetupError, ValueError or TypeError. If a constraint of the table rejects the
        message, the database library raises its own error, as for any INSERT.
        """
        with _telemetry.publishing(topic):
            row = outbox_row(self.group, topic, body, tag, keys, properties, delay, order_key)
            run_sync(_insert(current_transaction(connection, is_async=False), row))


class AsyncPublisher:
    """A `Publisher` for asyncio. It is not bound to an event loop, so a module can create it on import."""

    def __init__(self, group: str = "default") -> None:
        self.group = group

    async def publish(
        self,
        connection: object,
        topic: str,
        body: Body,
        *,
        tag: str | None = None,
        keys: str | Iterable[str] = (),
        properties: Mapping[str, str] | None = None,
        delay: timedelta = timedelta(),
        order_key: str | None = None,
    ) -> None:
        """Works like `Publisher.publish`, on an AsyncSession or on the AsyncConnection of SQLAlchemy or psycopg."""
        with _telemetry.publishing(topic):
            row = outbox_row(self.group, topic, body, tag, keys, properties, delay, order_key)
            await _insert(current_transaction(connection, is_async=True), row)


async def _insert(transaction: _sql.Transaction, row: _sql.Parameters) -> None:
    dialect = await transaction.join()
    is_ordered = row["order_key"] is not None
    if is_ordered:
        # All writers must lock their own rows before the order key, or they deadlock.
        await transaction.flush()
    try:
        if is_ordered and dialect == "mysql":
            await transaction.write(_sql.LOCK_MYSQL_ORDER_KEY, row)
            await transaction.write(_sql.INSERT_MYSQL_ORDERED_OUTBOX, row)
        else:
            await transaction.write(_sql.INSERT_OUTBOX, row)
    except Exception as error:
        if _sql.has_code(error, _sql.MISSING_TABLE):
            raise SetupError(f"checkback_outbox is missing: {_sql.MIGRATION_ADVICE}") from error
        raise
