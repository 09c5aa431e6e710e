"""Records each message in the transaction of its effect, so that a second delivery has none. Knows no broker."""

import asyncio
import random
import re
import time
import zlib
from collections.abc import Awaitable, Callable, Hashable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from dataclasses import replace
from hashlib import sha256
from inspect import isawaitable
from typing import Any, Generic, TypeVar, get_args

from . import _sql, _trace
from ._connection import install_inbox_listeners
from ._coroutines import run_sync
from ._database import Database, OpenTransaction
from ._errors import CheckbackError, DatabaseUnavailableError, TooOldError
from ._message import DELAY_PROPERTY, Message

ConnectionT = TypeVar("ConnectionT")
BlockT = TypeVar("BlockT")
Begin = Callable[[], BlockT] | Mapping[Any, Callable[[], BlockT]]
BusinessKey = Callable[[Message], str]

# The width of message_id on MySQL.
_MAX_IDENTITY_BYTES = 1024
_MAX_BIGINT = 2**63 - 1
# Cleanup cannot have deleted the inbox row of a message that is younger than this, so the horizon is not queried.
_RECENT_MS = 3_600_000
# A deadlock or a serialization failure is no fault of the message. Random pauses separate the rivals.
_CONFLICT_PAUSES_S = [min(0.005 * 2**retry, 0.5) for retry in range(20)]


class BaseInbox(Generic[BlockT]):
    _is_async: bool

    def __init__(
        self,
        begin: Begin[BlockT],
        group: str,
        *,
        key: BusinessKey | None = None,
        shard: Callable[[Message], Hashable] | None = None,
        isolation: _sql.Isolation | None = None,
        timeout_s: float | None = None,
    ) -> None:
        if isinstance(begin, Mapping) != (shard is not None):
            raise ValueError("for shards, pass both a mapping as `begin` and a function `shard` that returns its keys")
        if isolation is not None and isolation not in get_args(_sql.Isolation):
            raise ValueError(f"isolation must be one of {get_args(_sql.Isolation)}, got {isolation!r}")
        if timeout_s is not None and timeout_s <= 0:
            raise ValueError("timeout_s must be positive")
        install_inbox_listeners()
        self.group = group
        self._key = key
        self._shard = shard
        begins = begin if isinstance(begin, Mapping) else {None: begin}
        self._databases: dict[Hashable, Database] = {
            name: Database(function, isolation, timeout_s, is_async=self._is_async, is_shard=shard is not None)
            for name, function in begins.items()
        }

    def _database(self, message: Message) -> Database:
        name = self._shard(message) if self._shard else None
        if name not in self._databases:
            raise CheckbackError(f"message {message.id} belongs to the unknown shard {name!r}: add it to the inbox")
        return self._databases[name]

    async def _probe(self, message: Message) -> None:
        """Fails while the consumer should receive nothing. A shard that is down must not stop the others."""
        database = self._database(message)
        with suppress(Exception):  # The next message of that database tries again.
            await database.end_abandoned_sessions()
        if not database.is_shard:
            await database.require_writable()

    async def _look_up(self, message: Message, label: str) -> None:
        await self._database(message).require_running(label)

    async def _handle(self, message: Message, handler: Callable[[Any, Message], object]) -> bool:
        for pause_s in _CONFLICT_PAUSES_S:
            try:
                return await self._try(message, handler)
            except Exception as error:
                if not _sql.has_code(error, _sql.CONFLICT):
                    raise
            if self._is_async:
                await asyncio.sleep(random.uniform(0, pause_s))
            else:
                time.sleep(random.uniform(0, pause_s))
        return await self._try(message, handler)

    async def _try(self, message: Message, handler: Callable[[Any, Message], object]) -> bool:
        row = inbox_row(self.group, message, self._key)
        database = self._database(message)
        is_new = False
        is_committed = False
        try:
            await database.end_abandoned_sessions()
            async with database.transaction(for_handler=True) as current:
                is_new = await current.sql.write(_sql.INSERT_INBOX[current.dialect], row)
                if is_new:
                    await _require_remembered(current.sql, row, message)
                    with _trace.use_context(message.properties), current.running_handler(database.timeout_s):
                        result = handler(current.connection, _without_delay(message))
                        await self._finish_handler(result, database.timeout_s)
                    await _require_same_transaction(current, row, message)
            is_committed = True
            await _read_back(database, row, message, is_new)
        except Exception as error:
            # Only the handler and its commit can fail because of the message.
            if (is_new and not is_committed) or isinstance(error, CheckbackError | TypeError):
                raise
            if _sql.has_code(error, _sql.CONFLICT):
                raise
            if _sql.has_code(error, _sql.MISSING_TABLE):
                raise DatabaseUnavailableError(f"checkback_inbox is missing: {_sql.MIGRATION_ADVICE}") from error
            raise DatabaseUnavailableError(f"the database is unavailable: {error}") from error
        return is_new

    async def _finish_handler(self, result: Any, timeout_s: float | None) -> None:
        # If only one of inbox and handler is asynchronous, the inbox row could commit without the handler's writes.
        if isawaitable(result) != self._is_async:
            raise TypeError("use an `async def` handler with AsyncInbox, and a plain function otherwise")
        if self._is_async:
            await asyncio.wait_for(result, timeout_s)


class Inbox(BaseInbox[AbstractContextManager[ConnectionT]]):
    """The messages that a consumer group has handled.

    `begin` returns a context manager that yields a connection and commits at its end: `engine.begin`,
    `sessionmaker(engine).begin`, or `pool.connection` of psycopg_pool. `key` returns a business key; only the first
    message with that key, topic and tag is handled, until the relay deletes its row after seven days. By default
    the key is the message's id and checksum.

    With shards, `begin` maps names to such functions, and `shard` returns a name. It must depend only on the message.
    `isolation` applies to the handler's transaction. A handler that runs for longer than `timeout_s` is rolled back.
    """

    _is_async = False

    def handle(self, message: Message, handler: Callable[[ConnectionT, Message], object]) -> bool:
        """Runs the handler in a transaction, or returns False for a duplicate. Acknowledge unless this raises.

        After `DatabaseUnavailableError`, wait and call it again.
        """
        return run_sync(self._handle(message, handler))


class AsyncInbox(BaseInbox[AbstractAsyncContextManager[ConnectionT]]):
    """An `Inbox` for asyncio. `begin` is, for example, `async_sessionmaker(engine).begin` or `pool.connection`."""

    _is_async = True

    async def handle(self, message: Message, handler: Callable[[ConnectionT, Message], Awaitable[object]]) -> bool:
        """Works like `Inbox.handle`, and awaits the handler."""
        return await self._handle(message, handler)


def inbox_row(group: str, message: Message, business_key: BusinessKey | None) -> _sql.Parameters:
    identity = f"{message.id}#{_fingerprint(message):08x}".encode()
    key = (business_key(message) or "").encode() if business_key else identity
    if not key or not message.id:
        raise CheckbackError(f"message {message.id!r} of {message.topic} has no id or no key for the inbox")
    if len(identity) > _MAX_IDENTITY_BYTES:
        raise CheckbackError(
            f"the id and its fingerprint take {len(identity)} bytes, the limit is {_MAX_IDENTITY_BYTES}"
        )
    now_ms = time.time_ns() // 1_000_000
    return {
        "subscription_id": _subscription_id(group, message.topic),
        "created_ms": now_ms,
        "born_ms": _born_ms_with_delay(message) or now_ms,
        "row_key": _row_key(group, message, key, is_identity=key == identity),
        "message_id": None if key == identity else identity,
    }


def _subscription_id(group: str, topic: str) -> int:
    hashes = sha256(group.encode()).digest()[:4] + sha256(topic.encode()).digest()[:4]
    return int.from_bytes(hashes, "big") & _MAX_BIGINT


def _row_key(group: str, message: Message, key: bytes, *, is_identity: bool) -> bytes:
    parts = (group.encode(), message.topic.encode(), (message.tag or "").encode(), key)
    digest = sha256(b"".join(len(part).to_bytes(4, "big") + part for part in parts)).digest()
    if is_identity and re.fullmatch(r"[0-9A-Fa-f]{32,}", message.id):
        # The id's time and counter keep the rows roughly in time order. The ids of gRPC clients have 34 digits.
        digits = message.id[18:26] + message.id[30:] if len(message.id) == 34 else message.id[-12:]
        return bytes.fromhex(digits) + digest[:9]
    return b"\xff" + key[:32] + digest[:16]


def _born_ms_with_delay(message: Message) -> int:
    """Returns 0 if the message has no born time."""
    if message.born_ms <= 0:
        return 0
    delay = re.fullmatch(r"\+?0*([0-9]{1,19})", message.properties.get(DELAY_PROPERTY, ""))
    if not delay or int(delay[1]) > _MAX_BIGINT:
        return message.born_ms
    return min(message.born_ms + int(delay[1]), _MAX_BIGINT)


def _without_delay(message: Message) -> Message:
    """A handler may publish the message's properties again, and `publish` rejects a reserved one."""
    hidden = (DELAY_PROPERTY, "CHECKBACK_WAITED_MS")
    properties = {name: value for name, value in message.properties.items() if name not in hidden}
    return replace(message, properties=properties)


def _fingerprint(message: Message) -> int:
    checksums = sorted({zlib.crc32(key.encode()) for key in " ".join(message.keys).split(" ") if key})
    return zlib.crc32(b"".join(checksum.to_bytes(4, "big") for checksum in checksums), zlib.crc32(message.body))


async def _require_remembered(transaction: _sql.Transaction, row: _sql.Parameters, message: Message) -> None:
    """Rejects a message that is older than the horizon, because cleanup may have deleted its inbox row.

    Call it after the insert. Cleanup raises the horizon before it deletes, so the check then misses no deletion.
    """
    born_ms = _born_ms_with_delay(message)
    if born_ms == 0 or abs(time.time_ns() // 1_000_000 - born_ms) < _RECENT_MS:
        return
    horizon = await transaction.select(_sql.SELECT_HORIZON, row)
    if horizon is not None:
        raise TooOldError(
            f"message {message.id} of {message.topic} is older than the inbox's horizon (born_ms {born_ms}, "
            f"horizon_ms {horizon[0]}), so it may have had its effect: "
            "to handle it anyway, set allow_until_ms in checkback_inbox_horizon "
            f"for subscription_id {row['subscription_id']!r}"
        )


async def _require_same_transaction(current: OpenTransaction, row: _sql.Parameters, message: Message) -> None:
    """After a rollback or a caught deadlock, the handler's later statements would commit without the row."""
    if current.dialect == "mysql":
        await _require_row(current.sql, row, message, "the handler's transaction was rolled back")
    # Under SERIALIZABLE, a SELECT of the row may lock the whole table. PostgreSQL's label names the transaction.
    elif await current.read_label() != current.label:
        raise CheckbackError(f"the handler of message {message.id} of {message.topic} must not end its transaction")


async def _read_back(database: Database, row: _sql.Parameters, message: Message, is_new: bool) -> None:
    # A commit can return normally although the database rolled back, so only the row proves the effect.
    async with database.transaction() as current:
        cause = "the transaction did not commit" if is_new else "the database is not durable (set fsync = on)"
        row_born_ms = await _require_row(current.sql, row, message, cause)
    if row_born_ms < _born_ms_with_delay(message):
        # A resent message has a later born time. Raising born_ms keeps the row until that duplicate has expired, too.
        async with database.transaction() as current:
            await current.sql.write(_sql.RAISE_INBOX_BORN, row)
            await _require_row(current.sql, row, message, "its row has just been deleted")


async def _require_row(transaction: _sql.Transaction, row: _sql.Parameters, message: Message, cause: str) -> int:
    """Returns the row's `born_ms`."""
    found = await transaction.select(_sql.SELECT_INBOX, row)
    if found is None:
        raise CheckbackError(f"message {message.id} of {message.topic} is not in the inbox: {cause}")
    return int(found[0])
