"""Passes the messages of the official push consumer through an inbox."""

import logging
import threading
from collections.abc import Callable, Mapping

import rocketmq

from ._broker import CLIENT_LOG, Broker, client_configuration
from ._errors import CheckbackError, DatabaseUnavailableError
from ._inbox import ConnectionT, Inbox, Message

_log = logging.getLogger("checkback")

# The pause between two tries while the database is unavailable.
_OUTAGE_BACKOFF_S = 1


class Consumer:
    """Consumes as the inbox's group in background threads, with one handler for each topic.

    A handler that raises is rolled back and logged. The broker then retries the message by the group's policy.
    While the database is unavailable, the consumer waits and uses up no retries.
    A new group starts at the oldest message.

    `prefetch` limits the received messages that wait for a handler. At that limit the client pauses for a second.
    """

    def __init__(
        self,
        broker: Broker,
        inbox: Inbox[ConnectionT],
        handlers: Mapping[str, Callable[[ConnectionT, Message], object]],
        *,
        threads: int = 4,
        prefetch: int = 128,
    ) -> None:
        self._closing = threading.Event()
        self._abandoned = threading.Event()
        self._consumer = _PushConsumer(
            self._abandoned,
            client_configuration(broker),
            inbox.group,
            _Listener(lambda message: inbox.handle(message, handlers[message.topic]), self._closing, self._abandoned),
            {topic: rocketmq.FilterExpression() for topic in handlers},
            max_cache_message_count=prefetch,
            consumption_thread_count=threads,
            tls_enable=broker.tls,
        )
        self._shutdown = threading.Thread(target=self._consumer.shutdown, name="checkback-close", daemon=True)
        try:
            self._consumer.startup()
        except Exception as error:
            raise CheckbackError(
                f"cannot start consumer group {inbox.group} at {broker.address}: "
                f"check the address, TLS and credentials (details are in {CLIENT_LOG})"
            ) from error

    def close(self, timeout_s: float = 10) -> None:
        """Stops receiving, and waits at most `timeout_s` until the received messages are handled and acknowledged.

        After the timeout no handler starts. The broker delivers the unacknowledged messages again.
        It does not wait for a database that is unavailable.
        """
        self._closing.set()
        if self._shutdown.ident is None:
            self._shutdown.start()
        self._shutdown.join(timeout_s)
        if self._shutdown.is_alive():
            self._abandoned.set()
            _log.warning("the consumer did not stop in %s s: unacknowledged messages will come again", timeout_s)

    def __enter__(self) -> "Consumer":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class _PushConsumer(rocketmq.PushConsumer):  # type: ignore[misc]  # The official client has no type information.
    """Starts a new group at the oldest message, and reports no results once it is abandoned.

    The official consumer retries the three reports without a limit, in threads that keep the process from exiting.
    """

    def __init__(self, abandoned: threading.Event, *arguments: object, **options: object) -> None:
        super().__init__(*arguments, **options)
        self._abandoned = abandoned

    def sign(self) -> list[tuple[str, str]]:
        return [*super().sign(), ("x-checkback-consume-from", "first")]

    def _ack(self, message: rocketmq.Message) -> None:
        if not self._abandoned.is_set():
            super()._ack(message)

    def _change_invisible_duration(self, message: rocketmq.Message, invisible_duration: int) -> None:
        if not self._abandoned.is_set():
            super()._change_invisible_duration(message, invisible_duration)

    # Python ignores the leading underscore of this class's name, so this overrides the parent's private method.
    def __forward_message_to_dead_letter_queue(self, message: rocketmq.Message) -> None:
        if not self._abandoned.is_set():
            super().__forward_message_to_dead_letter_queue(message)


class _Listener(rocketmq.MessageListener):  # type: ignore[misc]
    def __init__(
        self, handle: Callable[[Message], object], closing: threading.Event, abandoned: threading.Event
    ) -> None:
        self._handle = handle
        self._closing = closing
        self._abandoned = abandoned

    def consume(self, received: rocketmq.Message) -> rocketmq.ConsumeResult:
        if self._abandoned.is_set():
            # This acknowledges nothing. After FAILURE, an orderly consumer would wait and call the listener again.
            return rocketmq.ConsumeResult.SUCCESS
        message = Message(
            id=received.message_id,
            topic=received.topic,
            body=received.body,
            tag=received.tag,
            keys=frozenset(received.keys),
            properties=dict(received.properties),
            delivery_attempt=received.delivery_attempt or 1,
            born_ms=int(received.born_timestamp or 0),
        )
        try:
            self._deliver(message)
        except Exception:
            _log.exception("message %s of %s failed in attempt %d", message.id, message.topic, message.delivery_attempt)
            return rocketmq.ConsumeResult.FAILURE
        return rocketmq.ConsumeResult.SUCCESS

    def _deliver(self, message: Message) -> None:
        try:
            self._handle_when_available(message)
        except Exception as error:
            # The connection may have died in the handler or the commit. Only another try tells that from a bad message.
            _log.warning("message %s of %s failed and is tried again at once: %r", message.id, message.topic, error)
            self._handle_when_available(message)

    def _handle_when_available(self, message: Message) -> None:
        """Returns once the message is handled or the consumer is abandoned. The broker renews the leases meanwhile."""
        is_first = True
        while not self._abandoned.is_set():
            try:
                self._handle(message)
                return
            except DatabaseUnavailableError as error:
                if is_first:
                    _log.warning("message %s of %s waits for the database: %s", message.id, message.topic, error)
            is_first = False
            if self._closing.wait(_OUTAGE_BACKOFF_S):
                # When the client says that it stops, the broker takes its messages back without an attempt.
                self._abandoned.set()
