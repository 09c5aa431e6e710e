"""Passes the messages of the official push consumer through an inbox."""

import logging
from collections.abc import Callable, Mapping

import rocketmq

from ._broker import CLIENT_LOG, Broker, client_configuration
from ._errors import CheckbackError
from ._inbox import ConnectionT, Inbox, Message

_log = logging.getLogger("checkback")


class Consumer:
    """Consumes as the inbox's group in background threads, with one handler for each topic.

    A handler that raises is rolled back and logged. The broker then retries the message by the group's policy.
    """

    def __init__(
        self,
        broker: Broker,
        inbox: Inbox[ConnectionT],
        handlers: Mapping[str, Callable[[ConnectionT, Message], object]],
        *,
        threads: int = 4,
    ) -> None:
        self._consumer = rocketmq.PushConsumer(
            client_configuration(broker),
            inbox.group,
            _Listener(lambda message: inbox.handle(message, handlers[message.topic])),
            {topic: rocketmq.FilterExpression() for topic in handlers},
            consumption_thread_count=threads,
            tls_enable=broker.tls,
        )
        try:
            self._consumer.startup()
        except Exception as error:
            raise CheckbackError(
                f"cannot start consumer group {inbox.group} at {broker.address}: "
                f"check the address, TLS and credentials (details are in {CLIENT_LOG})"
            ) from error

    def close(self) -> None:
        """Stops receiving, and waits for the handlers of received messages."""
        if self._consumer.is_running:
            self._consumer.shutdown()

    def __enter__(self) -> "Consumer":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class _Listener(rocketmq.MessageListener):  # type: ignore[misc]  # The official client has no type information.
    def __init__(self, handle: Callable[[Message], object]) -> None:
        self._handle = handle

    def consume(self, received: rocketmq.Message) -> rocketmq.ConsumeResult:
        message = Message(
            id=received.message_id,
            topic=received.topic,
            body=received.body,
            tag=received.tag,
            keys=frozenset(received.keys),
            properties=received.properties,
            delivery_attempt=received.delivery_attempt or 1,
        )
        try:
            self._handle(message)
        except Exception:
            _log.exception("message %s of %s failed in attempt %d", message.id, message.topic, message.delivery_attempt)
            return rocketmq.ConsumeResult.FAILURE
        return rocketmq.ConsumeResult.SUCCESS
