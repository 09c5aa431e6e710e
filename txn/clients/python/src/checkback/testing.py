"""Reads the outbox table, so that a test sees what its transactions have published. No relay may empty the table."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta

from . import _sql
from ._connection import current_transaction
from ._coroutines import T, run_sync
from ._message import Message

__all__ = ["OutboxMessage", "apublished", "published"]


@dataclass(frozen=True)
class OutboxMessage:
    """A row of the outbox table. The properties include the trace context."""

    group: str
    topic: str
    body: bytes
    tag: str | None
    keys: tuple[str, ...]
    properties: Mapping[str, str]
    delay: timedelta
    order_key: str | None

    def decode(self, kind: type[T]) -> T:
        """Works like `Message.decode`."""
        return Message("", self.topic, self.body).decode(kind)


def published(connection: object) -> list[OutboxMessage]:
    """Returns the messages that are committed or in the connection's open transaction, oldest first."""
    return run_sync(_read(current_transaction(connection, is_async=False)))


async def apublished(connection: object) -> list[OutboxMessage]:
    """Works like `published`, on an asynchronous session or connection."""
    return await _read(current_transaction(connection, is_async=True))


async def _read(transaction: _sql.Transaction) -> list[OutboxMessage]:
    rows = await transaction.select(_sql.SELECT_OUTBOX, {})
    return [
        OutboxMessage(
            group=group,
            topic=topic,
            body=bytes(body),
            tag=tag,
            keys=tuple(keys.split(" ")) if keys else (),
            properties=json.loads(properties or "{}"),
            delay=timedelta(milliseconds=delay_ms or 0),
            # The column is binary on MySQL.
            order_key=order_key.decode() if isinstance(order_key, bytes) else order_key,
        )
        for group, topic, body, tag, keys, properties, delay_ms, order_key in rows
    ]
