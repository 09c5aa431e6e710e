"""Writes a marker and sends a half message. It never sends a verdict: txn-checker reads that from the marker."""

import secrets
import time
from collections.abc import Iterable, Mapping
from uuid import UUID

import rocketmq

from . import _sql
from ._broker import CLIENT_LOG, Broker, client_configuration, require_same_process
from ._connection import Connection, current_transaction
from ._errors import SendError, SetupError

_MAX_MARKER_KEY_BYTES = 255
_OTHER_DATABASE = "this publisher has published in another database: give each database its own Publisher and group"
_RESERVED_PREFIX = "CHECKBACK_"


class Publisher:
    """Publishes for one database, whose checker runs as `txn-checker --group GROUP`. Threads can share it."""

    def __init__(self, broker: Broker, group: str) -> None:
        self._address = broker.address
        self._group = group
        self._database_id: bytes | None = None
        # Without a checker, the official producer answers no checks. It connects at the first send.
        self._producer = rocketmq.Producer(client_configuration(broker), tls_enable=broker.tls)
        self._producer.startup()

    def publish(
        self,
        connection: Connection,
        topic: str,
        body: bytes | str,
        *,
        tag: str | None = None,
        keys: str | Iterable[str] = (),
        properties: Mapping[str, str] | None = None,
    ) -> str:
        """Publishes a message if and only if the connection's transaction commits. Returns the message id.

        Raises NoTransactionError in autocommit mode. Any failure in a transaction closes the database connection,
        so the transaction cannot commit even if the caller catches the error.
        """
        transaction = current_transaction(connection)
        try:
            require_same_process()
            message = _new_message(topic, body, tag, keys, properties or {})
            self._write_marker(transaction, message)
            return self._send_half(message)
        except BaseException:
            transaction.abort()
            raise

    def close(self) -> None:
        """Disconnects. Messages of open transactions are still published if those commit."""
        if self._producer.is_running:
            self._producer.shutdown()

    def __enter__(self) -> "Publisher":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _write_marker(self, transaction: _sql.Transaction, message: rocketmq.Message) -> None:
        insert_marker = _sql.INSERT_MARKER[transaction.dialect()]
        # The marker and the message must name the same database, even if another thread sets the attribute meanwhile.
        database_id = self._database_id = self._database_id or self._read_database_id(transaction)
        now_ms = time.time_ns() // 1_000_000
        transaction_id = new_transaction_id(now_ms)
        marker = {
            "id": transaction_id.bytes,
            "database": database_id,
            "group": self._group,
            "topic": message.topic,
            "created_ms": now_ms,
            "keys": " ".join(sorted(message.keys)).encode()[:_MAX_MARKER_KEY_BYTES],
        }
        try:
            is_inserted = transaction.insert(insert_marker, marker)
        except Exception as error:
            if _sql.is_missing_table(error):
                raise SetupError(_OTHER_DATABASE) from error
            raise
        if not is_inserted:
            actual_id = transaction.select(_sql.SELECT_DATABASE_ID, {"group": self._group.encode()})
            if actual_id is None or bytes(actual_id) != database_id:
                raise SetupError(_OTHER_DATABASE)
            raise SetupError("the database is not durable: set fsync = on")
        message.add_property("CHECKBACK_TX_ID", str(transaction_id))
        message.add_property("CHECKBACK_DATABASE", database_id.hex())
        message.add_property("CHECKBACK_CHECKER_GROUP", self._group)

    def _read_database_id(self, transaction: _sql.Transaction) -> bytes:
        advice = f"start `txn-checker --group {self._group}` on this database"
        try:
            database_id = transaction.select(_sql.SELECT_DATABASE_ID, {"group": self._group.encode()})
        except Exception as error:
            if _sql.is_missing_table(error):
                raise SetupError(f"the checkback tables are missing: {advice}") from error
            raise
        if database_id is None:
            raise SetupError(f"the group {self._group} is not registered: {advice}")
        return bytes(database_id)

    def _send_half(self, message: rocketmq.Message) -> str:
        try:
            # `begin_transaction` would demand a checker. The producer keeps no reference to a transaction,
            # so one that never ends does not leak.
            return str(self._producer.send(message, rocketmq.Transaction(self._producer)).message_id)
        except Exception as error:
            raise SendError(
                f"cannot send to topic {message.topic} at {self._address}: {error} (details are in {CLIENT_LOG})"
            ) from error


def new_transaction_id(now_ms: int) -> UUID:
    """Makes a version 7 UUID. The standard library can do that only since Python 3.14."""
    return UUID(int=now_ms << 80 | 7 << 76 | secrets.randbits(12) << 64 | 0b10 << 62 | secrets.randbits(62))


def _new_message(
    topic: str, body: bytes | str, tag: str | None, keys: str | Iterable[str], properties: Mapping[str, str]
) -> rocketmq.Message:
    message = rocketmq.Message()
    try:
        message.topic = topic
        message.body = body.encode() if isinstance(body, str) else body
        if tag is not None:
            message.tag = tag
        for key in [keys] if isinstance(keys, str) else keys:
            # The broker stores all keys in one property, separated by spaces.
            if " " in key:
                raise ValueError(f"the key {key!r} must not contain a space")
            # This setter adds one key to those that the message has.
            message.keys = key
        for name, value in properties.items():
            if name.startswith(_RESERVED_PREFIX):
                raise ValueError(f"the property {name} is reserved")
            message.add_property(name, value)
    except Exception as error:
        raise SendError(f"invalid message for topic {topic!r}: {error}") from error
    return message
