"""Records each message in the transaction of its effect, so that a second delivery has none. Knows no broker."""

import time
import zlib
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from . import _sql
from ._connection import Connection, current_transaction, transaction_block
from ._errors import CheckbackError, DatabaseUnavailableError, TooOldError

ConnectionT = TypeVar("ConnectionT", bound=Connection)

# The widths of the columns on MySQL. A value that was cut could make two messages equal.
_MAX_BYTES = {"group": 255, "topic": 255, "tag": 1024, "key": 1024, "id": 1024}
# A message that was born this close to the present is after every horizon, so its delivery needs no query.
_RECENT_MS = 3_600_000


@dataclass(frozen=True)
class Message:
    """A received message. Its `id` and `topic` are the same in every delivery.

    `born_ms` is when it was sent. Without that time, the inbox cannot reject a message that it has forgotten.
    """

    id: str
    topic: str
    body: bytes
    tag: str | None = None
    keys: frozenset[str] = frozenset()
    properties: Mapping[str, str] = field(default_factory=dict)
    delivery_attempt: int = 1
    born_ms: int = 0


class Inbox(Generic[ConnectionT]):
    """The messages that a consumer group has handled in one database.

    `begin` returns a context manager that yields a connection and commits at its end: `engine.begin`,
    `sessionmaker(engine).begin`, or `pool.connection` of psycopg_pool. `key` returns a business key; only the first
    message with that key, topic and tag is handled, until the checker deletes its row after seven days. By default
    the key is the message's id and checksum.
    """

    def __init__(
        self,
        begin: Callable[[], AbstractContextManager[ConnectionT]],
        group: str,
        *,
        key: Callable[[Message], str] | None = None,
    ) -> None:
        self.group = group
        self._begin = begin
        self._key = key

    def handle(self, message: Message, handler: Callable[[ConnectionT, Message], object]) -> bool:
        """Runs the handler in a transaction, or returns False for a duplicate. Acknowledge unless this raises.

        After `DatabaseUnavailableError`, wait and call it again.
        """
        row = inbox_row(self.group, message, self._key)
        is_new = False
        is_committed = False
        try:
            with self._begin() as connection, transaction_block(connection):
                is_new = self._insert(current_transaction(connection), row)
                if is_new:
                    _require_remembered(connection, row, message)
                    _require_synchronous(handler(connection, message))
                    # After a deadlock that the handler caught, MySQL would commit the later statements without the row.
                    _require_row(connection, row, message, "the handler's transaction was rolled back")
            is_committed = True
            self._read_back(row, message, is_new)
        except Exception as error:
            # Only the handler and its commit can fail because of the message.
            if (is_new and not is_committed) or isinstance(error, CheckbackError | TypeError):
                raise
            raise DatabaseUnavailableError(f"the database is unavailable: {error}") from error
        return is_new

    def _read_back(self, row: _sql.Parameters, message: Message, is_new: bool) -> None:
        # A commit can return normally although the database rolled back, so only the row proves the effect.
        with self._begin() as connection, transaction_block(connection):
            cause = "the transaction did not commit" if is_new else "the database is not durable (set fsync = on)"
            row_born_ms = _require_row(connection, row, message, cause)
        if row_born_ms < message.born_ms:
            # The row must stay until the horizon has passed this younger copy, too.
            with self._begin() as connection, transaction_block(connection):
                current_transaction(connection).insert(_sql.RAISE_INBOX_BORN, row)
                _require_row(connection, row, message, "its row has just been deleted")

    def _insert(self, transaction: _sql.Transaction, row: _sql.Parameters) -> bool:
        try:
            return transaction.insert(_sql.INSERT_INBOX[transaction.dialect()], row)
        except Exception as error:
            if _sql.is_missing_table(error):
                advice = f"start `txn-checker --consumer-groups {self.group}` on this database"
                raise DatabaseUnavailableError(f"the table checkback_inbox is missing: {advice}") from error
            raise


def inbox_row(group: str, message: Message, business_key: Callable[[Message], str] | None) -> _sql.Parameters:
    fingerprint = _fingerprint(message)
    key = business_key(message) if business_key else f"{message.id}#{fingerprint:08x}"
    if not key or not message.id:
        raise CheckbackError(f"message {message.id!r} of {message.topic} has no id or no key for the inbox")
    texts = {"group": group, "topic": message.topic, "tag": message.tag or "", "key": key, "id": message.id}
    columns = {name: text.encode() for name, text in texts.items()}
    for name, value in columns.items():
        if len(value) > _MAX_BYTES[name]:
            raise CheckbackError(f"the inbox {name} takes {len(value)} bytes, the limit is {_MAX_BYTES[name]}")
    now_ms = time.time_ns() // 1_000_000
    born_ms = message.born_ms if message.born_ms > 0 else now_ms
    return {**columns, "fingerprint": fingerprint, "born_ms": born_ms, "created_ms": now_ms}


def _fingerprint(message: Message) -> int:
    checksums = sorted({zlib.crc32(key.encode()) for key in " ".join(message.keys).split(" ") if key})
    return zlib.crc32(b"".join(checksum.to_bytes(4, "big") for checksum in checksums), zlib.crc32(message.body))


def _require_remembered(connection: Connection, row: _sql.Parameters, message: Message) -> None:
    """Runs after the insert: a cleaner that made room for it has raised the horizon before."""
    if abs(int(row["created_ms"]) - int(row["born_ms"])) < _RECENT_MS:
        return
    horizon_ms = current_transaction(connection).select(_sql.SELECT_HORIZON, row)
    if horizon_ms is not None:
        raise TooOldError(
            f"message {message.id} of {message.topic} is older than the inbox's horizon (born_ms {message.born_ms}, "
            f"horizon_ms {horizon_ms}), so it may have had its effect: "
            "to handle it anyway, set allow_until_ms in checkback_inbox_horizon"
        )


def _require_synchronous(result: object) -> None:
    if hasattr(result, "__await__"):
        raise TypeError("the handler returned an awaitable, so it has not run: asyncio handlers are not supported")


def _require_row(connection: Connection, row: _sql.Parameters, message: Message, cause: str) -> int:
    """Returns the row's `born_ms`."""
    born_ms = current_transaction(connection).select(_sql.SELECT_INBOX, row)
    if born_ms is None:
        raise CheckbackError(f"message {message.id} of {message.topic} is not in the inbox: {cause}")
    return int(born_ms)
