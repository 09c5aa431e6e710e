"""Shows a test what its transactions have published. It needs the migrated database, but no broker or checker."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch
from uuid import UUID

from . import _sql
from ._connection import current_transaction
from ._coroutines import run_sync
from ._message import OutgoingMessage
from ._publisher import AsyncPublisher, Publisher, _now_ms, new_transaction_id

__all__ = ["Recorder", "record"]


class Recorder:
    """The messages of one `record` block."""

    def __init__(self) -> None:
        self._messages: list[tuple[UUID, OutgoingMessage]] = []

    def published(self, connection: object = None) -> list[OutgoingMessage]:
        """Returns the messages that are committed or in the connection's open transaction, in call order.

        The default connection is that of `checkback.django`.
        """
        if connection is None:
            from .django import _connection

            connection = _connection()
        return run_sync(self._published(current_transaction(connection, is_async=False)))

    async def apublished(self, connection: object) -> list[OutgoingMessage]:
        """Works like `published`, on an asynchronous session or connection."""
        return await self._published(current_transaction(connection, is_async=True))

    async def _published(self, transaction: _sql.Transaction) -> list[OutgoingMessage]:
        return [
            message
            for tx_id, message in self._messages
            if await transaction.select(_sql.SELECT_MARKER, {"id": tx_id.bytes})
        ]


@contextmanager
def record(publisher: Publisher | AsyncPublisher | None = None) -> Iterator[Recorder]:
    """Records the publisher's messages instead of sending them. The default is that of `checkback.django`."""
    if publisher is None:
        from .django import _publisher

        publisher = _publisher()
    if "_write_and_send" in vars(publisher):
        raise RuntimeError("this publisher is already recorded: use the outer recorder")
    recorder = Recorder()

    async def write_and_record(transaction: _sql.Transaction, _: _sql.Dialect, message: OutgoingMessage) -> UUID:
        tx_id = new_transaction_id(_now_ms())
        recorder._messages.append((tx_id, message))
        if message.order_key:
            await transaction.flush()
        await transaction.write(_sql.INSERT_RECORDED_MARKER, publisher._marker(tx_id, message))
        return tx_id

    with patch.object(publisher, "_write_and_send", write_and_record):
        yield recorder
