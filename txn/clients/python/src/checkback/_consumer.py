"""Passes a subscription's messages to handlers, in threads or on the caller's event loop."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from ._at_least_once import NoInbox, without_connection
from ._broker import Broker
from ._inbox import DEFAULT_TIMEOUT_S, AsyncInbox, BatchHandler, ConnectionT, Inbox
from ._message import Message
from ._subscription import Subscription
from ._tags import Tags


class Consumer:
    """Consumes as the inbox's group in background threads, with a handler or `BatchHandler` for each topic.

    It starts at once, and raises CheckbackError if the broker rejects it. If the broker is unreachable, it connects
    in the background. A new group starts at the oldest message. At most `concurrency` handlers run at once.
    `tags` selects messages, as in "paid || refunded". It applies to all topics, unless it maps topics to expressions.

    The messages of one order key run in their order. A handler that raises is rolled back and logged, and only its
    key waits. Its message comes again by the group's retry policy, or after `invisible_s` seconds if you set that,
    until the group's retries are used up. With `ordered`, it comes again every second without limit, and its queue
    waits. A handler may also raise `RetryAfter` or `PermanentError`, or an error `from` one of them.
    While the database is unavailable, the consumer waits and uses up no retries.
    """

    def __init__(
        self,
        inbox: Inbox[ConnectionT],
        handlers: Mapping[str, Callable[[ConnectionT, Message], object] | BatchHandler[ConnectionT, object]],
        *,
        broker: Broker | None = None,
        concurrency: int = 4,
        tags: Tags = "*",
        ordered: bool = False,
        invisible_s: float | None = None,
    ) -> None:
        if not isinstance(inbox, Inbox):
            raise TypeError("Consumer needs an Inbox: use AsyncConsumer for an AsyncInbox")
        self._subscription = Subscription(broker or Broker(), inbox, handlers, concurrency, ordered, invisible_s, tags)
        self._start()

    def _start(self) -> None:
        try:
            self._subscription.start(None).result()
        except BaseException:
            self.close()
            raise

    @property
    def is_ready(self) -> bool:
        """False until the broker has accepted the consumer, while it waits for the database, and after `close`.

        It is also false while the broker rejects the receives of a topic, but not while the broker is unreachable.
        """
        return self._subscription.is_ready()

    def close(self, timeout_s: float | None = None) -> None:
        """Stops receiving, and waits at most `timeout_s` for running handlers. It does not interrupt them.

        The default is the inbox's `timeout_s` plus ten seconds, so a handler that ends in time is acknowledged.
        Open receives take up to two seconds to end. Their messages return to the broker, and use no attempt.
        """
        self._subscription.close(timeout_s)

    def __enter__(self) -> "Consumer":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class AsyncConsumer:
    """A `Consumer` for asyncio. `async with` or `start` starts it, and handlers run as tasks of that event loop."""

    def __init__(
        self,
        inbox: AsyncInbox[ConnectionT],
        handlers: Mapping[
            str, Callable[[ConnectionT, Message], Awaitable[object]] | BatchHandler[ConnectionT, Awaitable[object]]
        ],
        *,
        broker: Broker | None = None,
        concurrency: int = 4,
        tags: Tags = "*",
        ordered: bool = False,
        invisible_s: float | None = None,
    ) -> None:
        if not isinstance(inbox, AsyncInbox):
            raise TypeError("AsyncConsumer needs an AsyncInbox: use Consumer for an Inbox")
        self._subscription = Subscription(broker or Broker(), inbox, handlers, concurrency, ordered, invisible_s, tags)

    async def start(self) -> None:
        """Raises CheckbackError if the broker rejects the consumer, but not if it is unreachable."""
        started = self._subscription.start(asyncio.get_running_loop())
        try:
            await asyncio.wrap_future(started)
        except BaseException:
            await self.close()
            raise

    @property
    def is_ready(self) -> bool:
        """Works like `Consumer.is_ready`."""
        return self._subscription.is_ready()

    async def close(self, timeout_s: float | None = None) -> None:
        """Works like `Consumer.close`."""
        await asyncio.to_thread(self._subscription.close, timeout_s)

    async def __aenter__(self) -> "AsyncConsumer":
        await self.start()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


class AtLeastOnceConsumer(Consumer):
    """A `Consumer` without a database, for calls to partners. A handler gets only the message.

    It may get a message twice, so pass `message.idempotency_key` to the partner. A handler that runs for longer than
    `timeout_s` has failed, but its thread is not interrupted.
    """

    def __init__(
        self,
        group: str,
        handlers: Mapping[str, Callable[[Message], object]],
        *,
        broker: Broker | None = None,
        concurrency: int = 4,
        tags: Tags = "*",
        ordered: bool = False,
        invisible_s: float | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> None:
        inbox = NoInbox(group, timeout_s, is_async=False)
        adapted = without_connection(handlers)
        self._subscription = Subscription(broker or Broker(), inbox, adapted, concurrency, ordered, invisible_s, tags)
        self._start()


class AsyncAtLeastOnceConsumer(AsyncConsumer):
    """An `AtLeastOnceConsumer` for asyncio. It cancels a handler that runs for longer than `timeout_s`."""

    def __init__(
        self,
        group: str,
        handlers: Mapping[str, Callable[[Message], Awaitable[object]]],
        *,
        broker: Broker | None = None,
        concurrency: int = 4,
        tags: Tags = "*",
        ordered: bool = False,
        invisible_s: float | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> None:
        inbox = NoInbox(group, timeout_s, is_async=True)
        adapted = without_connection(handlers)
        self._subscription = Subscription(broker or Broker(), inbox, adapted, concurrency, ordered, invisible_s, tags)
