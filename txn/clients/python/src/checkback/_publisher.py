"""Writes a marker and sends a half message. It never sends a verdict: txn-checker reads that from the marker."""

import asyncio
import os
import secrets
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import timedelta
from functools import partial
from typing import Any, NoReturn
from uuid import UUID

from . import _sql
from ._broker import Broker
from ._connection import current_transaction, track_writes
from ._coroutines import run_sync
from ._errors import NoTransactionError, SendError, SetupError
from ._message import DELAY_PROPERTY, Body, OutgoingMessage, new_message
from ._transport import Transport, require_native_threads

_MAX_MARKER_KEY_BYTES = 255
# Beyond this number, a publish in a further database costs one more query.
_MAX_KNOWN_DATABASES = 4096
# An ordered send waits in the broker while a drain moves its queue to another broker.
_ORDERED_SEND_TIMEOUT_S = 15
_ROUTE_LIFETIME_S = 30
_WRITE_PERMISSIONS = (3, 4)  # WRITE and READ_WRITE


class BasePublisher:
    _is_async: bool
    _transport: Transport | None = None

    def __init__(self, group: str, broker: Broker | None = None) -> None:
        if not isinstance(group, str) or not group:
            raise ValueError(f"the group must be the name in `txn-checker --group`, got {group!r}")
        require_native_threads()
        track_writes()
        self._group = group
        self._broker = broker or Broker()
        self._registered_databases = frozenset[bytes]()
        self._homes_by_topic: dict[str, list[str]] = {}
        self._homes_expire_at = 0.0
        # Each process has its own lock, because a forked child could inherit the parent's while it is held.
        self._locks_by_pid: dict[int, threading.Lock] = {}

    async def _publish(
        self,
        transaction: _sql.Transaction,
        topic: str,
        build_message: Callable[[], OutgoingMessage],
        lock: AbstractAsyncContextManager[None],
    ) -> str:
        try:
            async with lock:
                dialect = await transaction.join()
                try:
                    message = build_message()
                except (TypeError, ValueError) as error:
                    raise SendError(f"invalid message for topic {topic!r}: {error}") from error
                message_id = (await self._write_and_send(transaction, dialect, message)).hex.upper()
                transaction.expect_commit(f"message {message_id} of {topic} with the keys {list(message.keys)}")
                return message_id
        except BaseException as error:
            await transaction.abort()
            if _sql.has_code(error, _sql.MISSING_TABLE):
                advice = f"{_sql.MIGRATION_ADVICE}, and start `txn-checker --group {self._group} --database URL`"
                raise SetupError(f"the checkback tables are missing: {advice}") from error
            if _sql.has_code(error, _sql.MYSQL_DEADLOCK) and hasattr(error, "add_detail"):
                # The error keeps SQLAlchemy's type, which the caller's retry loop may expect.
                error.add_detail("the publish met a deadlock: run the transaction again")
            raise

    async def _write_and_send(
        self, transaction: _sql.Transaction, dialect: _sql.Dialect, message: OutgoingMessage
    ) -> UUID:
        properties = await self._lock_order(transaction, dialect, message) if message.order_key else {}
        # The id's time is the marker's age, which must not include the wait for the order row.
        tx_id = new_transaction_id(_now_ms())
        database_id = await self._insert_marker(transaction, dialect, self._marker(tx_id, message))
        if message.order_key:
            row = {**self._order_row(message), "id": tx_id.bytes, "home": properties["CHECKBACK_HOME"].encode()}
            await transaction.write(_sql.UPDATE_ORDER[dialect], row)
        if message.delay:
            rounded_up_ms = -(-message.delay // timedelta(milliseconds=1))
            properties[DELAY_PROPERTY] = str(rounded_up_ms)
        properties["CHECKBACK_TX_ID"] = str(tx_id)
        properties["CHECKBACK_DATABASE"] = database_id.hex()
        properties["CHECKBACK_CHECKER_GROUP"] = self._group
        await self._send_half(tx_id, message, properties)
        return tx_id

    async def _insert_marker(
        self, transaction: _sql.Transaction, dialect: _sql.Dialect, marker: _sql.Parameters
    ) -> bytes:
        """Returns the id of the transaction's database. The insert writes no row if it is given another id."""
        known = self._registered_databases
        if len(known) == 1:
            (database_id,) = known
            if await transaction.write(_sql.INSERT_MARKER[dialect], {**marker, "database": database_id}):
                return database_id
        database_id = await self._read_database_id(transaction)
        if not await transaction.write(_sql.INSERT_MARKER[dialect], {**marker, "database": database_id}):
            raise SetupError("the database is not durable: set fsync = on")
        return database_id

    async def _read_database_id(self, transaction: _sql.Transaction) -> bytes:
        row = await transaction.select(_sql.SELECT_DATABASE_ID, {})
        if row and bytes(row[0]) in self._registered_databases:
            return bytes(row[0])
        row = await transaction.select(_sql.SELECT_REGISTRATION, {"group": self._group.encode()})
        if row is None:
            raise SetupError(
                f"no checker has registered the group {self._group} in this database: "
                f"start `txn-checker --group {self._group} --database URL`; in tests, use `checkback.testing.record()`"
            )
        if len(self._registered_databases) < _MAX_KNOWN_DATABASES:
            self._registered_databases |= {bytes(row[0])}
        return bytes(row[0])

    def _marker(self, tx_id: UUID, message: OutgoingMessage) -> _sql.Parameters:
        return {
            "id": tx_id.bytes,
            "group": self._group,
            "topic": message.topic,
            "created_ms": tx_id.int >> 80,
            "keys": " ".join(message.keys).encode()[:_MAX_MARKER_KEY_BYTES],
        }

    def _order_row(self, message: OutgoingMessage) -> _sql.Parameters:
        assert message.order_key
        return {
            "group": self._group.encode(),
            "topic": message.topic.encode(),
            "key": message.order_key.encode(),
            "hour": _now_ms() // 3_600_000,
        }

    async def _lock_order(
        self, transaction: _sql.Transaction, dialect: _sql.Dialect, message: OutgoingMessage
    ) -> dict[str, str]:
        """Returns the properties that place the message after the last one of its key."""
        # All writers must lock their own rows before the key's row, or they deadlock.
        await transaction.flush()
        if dialect == "mysql":
            await transaction.write(_sql.INSERT_MYSQL_ORDER, self._order_row(message))
        row = await transaction.select(_sql.LOCK_ORDER[dialect], self._order_row(message))
        assert row and message.order_key, "the transaction has inserted or locked the key's row"
        last_tx_id, home = map(bytes, row)
        properties = {"CHECKBACK_ORDER_KEY": message.order_key}
        if last_tx_id:
            return properties | {"CHECKBACK_HOME": home.decode(), "CHECKBACK_AFTER": str(UUID(bytes=last_tx_id))}
        return properties | {"CHECKBACK_HOME": await self._choose_home(message.topic)}

    async def _choose_home(self, topic: str) -> str:
        if time.monotonic() > self._homes_expire_at:
            self._homes_by_topic = {}
            self._homes_expire_at = time.monotonic() + _ROUTE_LIFETIME_S
        homes = self._homes_by_topic.get(topic)
        if not homes:
            queues = await self._request(topic, lambda transport: transport.query_route(topic))
            # A route numbers read-only queues first, but the writable ones are those with the lowest ids.
            counts = Counter(queue.broker.name for queue in queues if queue.permission in _WRITE_PERMISSIONS)
            homes = [f"{name}:{queue_id}" for name, count in counts.items() for queue_id in range(count)]
            self._homes_by_topic[topic] = homes
        if not homes:
            raise SendError(f"topic {topic} has no writable queue: check its permissions")
        return secrets.choice(homes)

    async def _send_half(self, tx_id: UUID, message: OutgoingMessage, properties: dict[str, str]) -> None:
        seconds, nanos = divmod(time.time_ns(), 10**9)
        half = {
            "topic": {"name": message.topic},
            "body": message.body,
            "user_properties": {**message.properties, **properties},
            "system_properties": {
                "message_id": tx_id.hex.upper(),
                "message_type": "TRANSACTION",
                "body_encoding": "IDENTITY",
                "born_timestamp": {"seconds": seconds, "nanos": nanos},
                "tag": message.tag,
                "keys": message.keys,
            },
        }
        timeout_s = _ORDERED_SEND_TIMEOUT_S if message.order_key else 0
        await self._request(
            message.topic, lambda transport: transport.call("SendMessage", min_timeout_s=timeout_s, messages=[half])
        )

    async def _request(self, topic: str, call: Callable[[Transport], Coroutine[Any, Any, Any]]) -> Any:
        with self._transport_lock():
            if self._transport is None or not self._transport.is_running():
                self._transport = Transport(self._broker)
            response = self._transport.submit(call(self._transport))
        try:
            return await asyncio.wrap_future(response) if self._is_async else response.result()
        except Exception as error:
            self._homes_by_topic.pop(topic, None)
            raise SendError(f"cannot send to topic {topic} at {self._broker.address}: {error}") from error

    def _close(self) -> None:
        with self._transport_lock():
            transport = self._transport
            self._transport = None
        if transport:
            transport.close()

    def __del__(self) -> None:
        if self._transport:
            self._transport.close(wait=False)

    def _transport_lock(self) -> threading.Lock:
        return self._locks_by_pid.setdefault(os.getpid(), threading.Lock())


class Publisher(BasePublisher):
    """Publishes in each database in which a checker serves the producer group.

    It connects at the first publish. Threads and forked processes can share it.
    """

    _is_async = False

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
        **misspelled: NoReturn,
    ) -> str:
        """Publishes a message if and only if the connection's transaction commits. Returns the message id.

        `connection` belongs to psycopg 3 or Django, or is a SQLAlchemy Session or Connection. A dict or list is sent as
        JSON. A message has either a `delay`, which counts from the commit, or an `order_key`: messages of one key
        arrive in commit order.

        Raises NoTransactionError, SetupError, SendError, or TypeError for another kind of connection. After any
        failure the transaction cannot commit, even if the caller catches the error. `misspelled` extends that to an
        unknown keyword.
        """
        build = partial(new_message, topic, body, tag, keys, properties, delay, order_key, **misspelled)
        return run_sync(self._publish(current_transaction(connection, is_async=False), topic, build, nullcontext()))

    def close(self) -> None:
        """Disconnects until the next publish. Messages of open transactions are still published if those commit."""
        self._close()

    def __enter__(self) -> "Publisher":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class AsyncPublisher(BasePublisher):
    """A `Publisher` for asyncio. It is not bound to an event loop, so a module can create it on import."""

    _is_async = True

    def __init__(self, group: str, broker: Broker | None = None) -> None:
        super().__init__(group, broker)
        self._connection_locks = weakref.WeakValueDictionary[int, asyncio.Lock]()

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
        **misspelled: NoReturn,
    ) -> Coroutine[Any, Any, str]:
        """Works like `Publisher.publish`, on an AsyncSession or on the AsyncConnection of SQLAlchemy or psycopg.

        The transaction cannot commit until the result has been awaited. A cancellation counts as a failure.
        """
        build = partial(new_message, topic, body, tag, keys, properties, delay, order_key, **misspelled)
        transaction = current_transaction(connection, is_async=True)
        # Block the commit now, outside the coroutine, which never runs if it is not awaited or is cancelled early.
        unfinished = transaction.unfinished_publishes()
        unfinished.add(transaction)
        # Under `gather`, two messages of one key would both follow the same predecessor.
        lock = self._connection_locks.setdefault(id(connection), asyncio.Lock())

        async def publish() -> str:
            if transaction not in unfinished:
                raise NoTransactionError("the transaction ended before the publish began: await the publish inside it")
            try:
                return await self._publish(transaction, topic, build, lock)
            finally:
                unfinished.discard(transaction)

        return publish()

    async def close(self) -> None:
        """Works like `Publisher.close`."""
        await asyncio.to_thread(self._close)

    async def __aenter__(self) -> "AsyncPublisher":
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


def new_transaction_id(now_ms: int) -> UUID:
    """Makes a version 7 UUID. The standard library can do that only since Python 3.14."""
    return UUID(int=now_ms << 80 | 7 << 76 | secrets.randbits(12) << 64 | 0b10 << 62 | secrets.randbits(62))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
