"""Passes a subscription's messages through an inbox, in threads or on the caller's event loop."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor

from ._broker import Broker
from ._inbox import AsyncInbox, ConnectionT, Inbox
from ._message import Message
from ._subscription import Subscription


class Consumer:
    """Consumes as the inbox's group in background threads, with one handler for each topic.

    It starts at once, and raises CheckbackError if the broker is unreachable or rejects it. A new group starts at the
    oldest message. At most `concurrency` handlers run at once.

    A handler that raises is rolled back and logged. Its message comes again after `invisible_s` seconds, until the
    group's retries are used up. With `ordered`, it comes again every second without limit, and its queue waits.
    While the database is unavailable, the consumer waits and uses up no retries.
    """

    def __init__(
        self,
        inbox: Inbox[ConnectionT],
        handlers: Mapping[str, Callable[[ConnectionT, Message], object]],
        *,
        broker: Broker | None = None,
        concurrency: int = 4,
        ordered: bool = False,
        invisible_s: float = 30,
    ) -> None:
        if not isinstance(inbox, Inbox):
            raise TypeError("Consumer needs an Inbox: use AsyncConsumer for an AsyncInbox")
        self._subscription = Subscription(
            broker or Broker(), inbox.group, list(handlers), concurrency, ordered, invisible_s
        )
        self._threads = ThreadPoolExecutor(concurrency, "checkback-handler")

        def run_handler(message: Message) -> Future[bool]:
            return self._threads.submit(inbox.handle, message, handlers[message.topic])

        try:
            self._subscription.start(run_handler).result()
        except BaseException:
            self.close()
            raise

    def close(self, timeout_s: float = 10) -> None:
        """Stops receiving, and waits at most `timeout_s` for running handlers. It does not interrupt them.

        The broker delivers unacknowledged messages again. It does not wait for a database that is unavailable.
        """
        self._subscription.close(timeout_s)
        self._threads.shutdown(wait=False)

    def __enter__(self) -> "Consumer":
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class AsyncConsumer:
    """A `Consumer` for asyncio. `async with` or `start` starts it, and handlers run as tasks of that event loop."""

    def __init__(
        self,
        inbox: AsyncInbox[ConnectionT],
        handlers: Mapping[str, Callable[[ConnectionT, Message], Awaitable[object]]],
        *,
        broker: Broker | None = None,
        concurrency: int = 4,
        ordered: bool = False,
        invisible_s: float = 30,
    ) -> None:
        if not isinstance(inbox, AsyncInbox):
            raise TypeError("AsyncConsumer needs an AsyncInbox: use Consumer for an Inbox")
        self._subscription = Subscription(
            broker or Broker(), inbox.group, list(handlers), concurrency, ordered, invisible_s
        )

        async def handle(message: Message) -> bool:
            return await inbox.handle(message, handlers[message.topic])

        self._handle = handle

    async def start(self) -> None:
        """Raises CheckbackError if the broker is unreachable or rejects the consumer."""
        loop = asyncio.get_running_loop()
        started = self._subscription.start(
            lambda message: asyncio.run_coroutine_threadsafe(self._handle(message), loop)
        )
        try:
            await asyncio.wrap_future(started)
        except BaseException:
            await self.close()
            raise

    async def close(self, timeout_s: float = 10) -> None:
        """Works like `Consumer.close`."""
        await asyncio.to_thread(self._subscription.close, timeout_s)

    async def __aenter__(self) -> "AsyncConsumer":
        await self.start()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()
