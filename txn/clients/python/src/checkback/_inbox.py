"""Records each message in the transaction of its effect, so that a second delivery has none."""

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeVar, get_args

from . import _sql, _telemetry
from ._coroutines import run_sync
from ._database import NOT_COMMITTED, Call, Commit, Database
from ._errors import CheckbackError
from ._inbox_row import BusinessKey, inbox_row
from ._message import Message, without_delay

ConnectionT = TypeVar("ConnectionT")
ResultT = TypeVar("ResultT", covariant=True)
BlockT = TypeVar("BlockT")
Begin = Callable[[], BlockT] | Mapping[Any, Callable[[], BlockT]]

DEFAULT_TIMEOUT_S = 60
MAX_BATCH_SIZE = 32


@dataclass(frozen=True)
class BatchHandler(Generic[ConnectionT, ResultT]):
    """A handler that gets a list of up to `size` messages in one transaction. It does not wait for a full batch.

    A batch that fails is rolled back and split, so only a message that fails alone uses a retry.
    """

    function: Callable[[ConnectionT, list[Message]], ResultT]
    size: int = MAX_BATCH_SIZE

    def __post_init__(self) -> None:
        if not 1 <= self.size <= MAX_BATCH_SIZE:
            raise ValueError(f"the size of a batch must be from 1 to {MAX_BATCH_SIZE}")


def as_batch_handler(
    handler: Callable[[Any, Message], object] | BatchHandler[Any, object],
) -> BatchHandler[Any, object]:
    if isinstance(handler, BatchHandler):
        return handler
    return BatchHandler(lambda connection, messages: handler(connection, messages[0]), size=1)


class InboxEntry(NamedTuple):
    message: Message
    database: Database
    row: _sql.Parameters


async def commit(call: Call, entries: Sequence[InboxEntry], handler: BatchHandler[Any, object]) -> Commit:
    """The entries must have the same topic and database."""

    def run(connection: Any) -> object:
        return handler.function(connection, [without_delay(entry.message) for entry in entries])

    return await entries[0].database.commit(call, [entry.row for entry in entries], run)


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
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> None:
        if isinstance(begin, Mapping) != (shard is not None):
            raise ValueError("for shards, pass both a mapping as `begin` and a function `shard` that returns its keys")
        if isolation is not None and isolation not in get_args(_sql.Isolation):
            raise ValueError(f"isolation must be one of {get_args(_sql.Isolation)}, got {isolation!r}")
        if not 0 < timeout_s <= 86_400:
            raise ValueError("timeout_s must be positive, and at most a day")
        self.group = group
        self._key = key
        self._shard = shard
        self._timeout_s = timeout_s
        begins = begin if isinstance(begin, Mapping) else {None: begin}
        self._databases: dict[Hashable, Database] = {
            name: Database(function, isolation, timeout_s, self._is_async) for name, function in begins.items()
        }

    def _of_topic(self, topic: str) -> "BaseInbox[BlockT]":
        return self

    def _entry(self, message: Message) -> InboxEntry:
        name = self._shard(message) if self._shard else None
        if name not in self._databases:
            raise CheckbackError(f"message {message.id} belongs to the unknown shard {name!r}: add it to the inbox")
        return InboxEntry(message, self._databases[name], inbox_row(self.group, message, self._key))

    async def _handle(self, message: Message, handler: Callable[[Any, Message], object]) -> bool:
        entry = self._entry(message)
        with _telemetry.use_context(message.properties):
            committed = await commit(Call(), [entry], as_batch_handler(handler))
        if not await entry.database.confirm(Call(), [entry.row], {committed.epoch}):
            raise CheckbackError(NOT_COMMITTED)
        return committed.is_new


class Inbox(BaseInbox[AbstractContextManager[ConnectionT]]):
    """The messages that a consumer group has handled.

    `begin` returns a context manager that yields a connection and commits at its end: `engine.begin`,
    `sessionmaker(engine).begin`, or `pool.connection` of psycopg_pool. `key` returns a business key; only the first
    message with that key, topic and tag is handled, until the relay deletes its row after seven days. By default
    the key is the message's id and checksum.

    With shards, `begin` maps names to such functions, and `shard` returns a name. It must depend only on the message.
    `isolation` applies to the handler's transaction. A handler that runs for longer than `timeout_s` never commits.
    """

    _is_async = False

    def handle(self, message: Message, handler: Callable[[ConnectionT, Message], object]) -> bool:
        """Runs the handler in a transaction, or returns False for a duplicate. Acknowledge unless this raises.

        After `DatabaseUnavailableError`, wait and call it again. Only the driver's timeouts limit this call.
        """
        return run_sync(self._handle(message, handler))


class AsyncInbox(BaseInbox[AbstractAsyncContextManager[ConnectionT]]):
    """An `Inbox` for asyncio. `begin` is, for example, `async_sessionmaker(engine).begin` or `pool.connection`."""

    _is_async = True

    async def handle(self, message: Message, handler: Callable[[ConnectionT, Message], Awaitable[object]]) -> bool:
        """Works like `Inbox.handle`, and awaits the handler."""
        return await self._handle(message, handler)
