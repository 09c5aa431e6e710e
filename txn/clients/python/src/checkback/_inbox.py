"""Records each message in the transaction of its effect, so that a second delivery has none. Knows no broker."""

import time
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, asynccontextmanager
from inspect import isawaitable
from typing import Any, Generic, TypeVar

from . import _sql, _trace
from ._connection import current_transaction, transaction_block
from ._coroutines import resolve, run_sync
from ._errors import CheckbackError, DatabaseUnavailableError, TooOldError
from ._message import Message

ConnectionT = TypeVar("ConnectionT")
BusinessKey = Callable[[Message], str]

# The widths of the columns on MySQL. A value that was cut could make two messages equal.
_MAX_BYTES = {"group": 255, "topic": 255, "tag": 1024, "key": 1024, "id": 1024}
# A message that was born this close to the present is after every horizon, so its delivery needs no query.
_RECENT_MS = 3_600_000


class BaseInbox:
    _is_async: bool

    def __init__(self, begin: Callable[[], Any], group: str, key: BusinessKey | None) -> None:
        self.group = group
        self._begin = begin
        self._key = key

    async def _handle(self, message: Message, handler: Callable[[Any, Message], object]) -> bool:
        row = inbox_row(self.group, message, self._key)
        is_new = False
        is_committed = False
        try:
            async with self._transaction() as (connection, transaction):
                is_new = await transaction.write(_sql.INSERT_INBOX[await transaction.join()], row)
                if is_new:
                    await _require_remembered(transaction, row, message)
                    with _trace.use_context(message.properties):
                        await self._finish_handler(handler(connection, message))
                    # After a deadlock that the handler caught, MySQL would commit the later statements without the row.
                    await _require_row(transaction, row, message, "the handler's transaction was rolled back")
            is_committed = True
            await self._read_back(row, message, is_new)
        except Exception as error:
            # Only the handler and its commit can fail because of the message.
            if (is_new and not is_committed) or isinstance(error, CheckbackError | TypeError):
                raise
            if _sql.is_missing_table(error):
                raise DatabaseUnavailableError(f"checkback_inbox is missing: {_sql.MIGRATION_ADVICE}") from error
            raise DatabaseUnavailableError(f"the database is unavailable: {error}") from error
        return is_new

    async def _finish_handler(self, result: object) -> None:
        # In both mismatches, nothing has awaited the handler's statements.
        if isawaitable(result) != self._is_async:
            raise TypeError("use an `async def` handler with AsyncInbox, and a plain function otherwise")
        await resolve(result)

    async def _read_back(self, row: _sql.Parameters, message: Message, is_new: bool) -> None:
        # A commit can return normally although the database rolled back, so only the row proves the effect.
        async with self._transaction() as (_, transaction):
            cause = "the transaction did not commit" if is_new else "the database is not durable (set fsync = on)"
            row_born_ms = await _require_row(transaction, row, message, cause)
        if row_born_ms < message.born_ms:
            # The row must stay until the horizon has passed this younger copy, too.
            async with self._transaction() as (_, transaction):
                await transaction.write(_sql.RAISE_INBOX_BORN, row)
                await _require_row(transaction, row, message, "its row has just been deleted")

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[tuple[Any, _sql.Transaction]]:
        async with AsyncExitStack() as stack:
            connection = await self._enter(stack, self._begin())
            transaction = current_transaction(connection, self._is_async)
            await self._enter(stack, transaction_block(connection))
            yield connection, transaction

    async def _enter(self, stack: AsyncExitStack, block: Any) -> Any:
        if self._is_async and isinstance(block, AbstractAsyncContextManager):
            return await stack.enter_async_context(block)
        if not self._is_async and isinstance(block, AbstractContextManager):
            return stack.enter_context(block)
        raise TypeError("`begin` must return a context manager: for `with` in Inbox, for `async with` in AsyncInbox")


class Inbox(BaseInbox, Generic[ConnectionT]):
    """The messages that a consumer group has handled in one database.

    `begin` returns a context manager that yields a connection and commits at its end: `engine.begin`,
    `sessionmaker(engine).begin`, or `pool.connection` of psycopg_pool. `key` returns a business key; only the first
    message with that key, topic and tag is handled, until the checker deletes its row after seven days. By default
    the key is the message's id and checksum.
    """

    _is_async = False

    def __init__(
        self, begin: Callable[[], AbstractContextManager[ConnectionT]], group: str, *, key: BusinessKey | None = None
    ) -> None:
        super().__init__(begin, group, key)

    def handle(self, message: Message, handler: Callable[[ConnectionT, Message], object]) -> bool:
        """Runs the handler in a transaction, or returns False for a duplicate. Acknowledge unless this raises.

        After `DatabaseUnavailableError`, wait and call it again.
        """
        return run_sync(self._handle(message, handler))


class AsyncInbox(BaseInbox, Generic[ConnectionT]):
    """An `Inbox` for asyncio. `begin` is, for example, `async_sessionmaker(engine).begin` or `pool.connection`."""

    _is_async = True

    def __init__(
        self,
        begin: Callable[[], AbstractAsyncContextManager[ConnectionT]],
        group: str,
        *,
        key: BusinessKey | None = None,
    ) -> None:
        super().__init__(begin, group, key)

    async def handle(self, message: Message, handler: Callable[[ConnectionT, Message], Awaitable[object]]) -> bool:
        """Works like `Inbox.handle`, and awaits the handler."""
        return await self._handle(message, handler)


def inbox_row(group: str, message: Message, business_key: BusinessKey | None) -> _sql.Parameters:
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


async def _require_remembered(transaction: _sql.Transaction, row: _sql.Parameters, message: Message) -> None:
    """Runs after the insert: a cleaner that made room for it has raised the horizon before."""
    if abs(int(row["created_ms"]) - int(row["born_ms"])) < _RECENT_MS:
        return
    horizon = await transaction.select(_sql.SELECT_HORIZON, row)
    if horizon is not None:
        raise TooOldError(
            f"message {message.id} of {message.topic} is older than the inbox's horizon (born_ms {message.born_ms}, "
            f"horizon_ms {horizon[0]}), so it may have had its effect: "
            "to handle it anyway, set allow_until_ms in checkback_inbox_horizon"
        )


async def _require_row(transaction: _sql.Transaction, row: _sql.Parameters, message: Message, cause: str) -> int:
    """Returns the row's `born_ms`."""
    found = await transaction.select(_sql.SELECT_INBOX, row)
    if found is None:
        raise CheckbackError(f"message {message.id} of {message.topic} is not in the inbox: {cause}")
    return int(found[0])
