"""Passes a subscription's messages through an inbox, in threads or on the caller's event loop."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context

from ._broker import Broker
from ._coroutines import T, run_sync
from ._inbox import AsyncInbox, ConnectionT, Inbox
from ._message import Message
from ._subscription import InboxCalls, Subscription


class Consumer:
    """Consumes as the inbox's group in background threads, with one handler for each topic.

    It starts at once, and raises CheckbackError if the broker rejects it. If the broker is unreachable, it connects
    in the background. A new group starts at the oldest message. At most `concurrency` handlers run at once.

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
        self._lookup_threads = ThreadPoolExecutor(concurrency, "checkback-lookup")
        calls = InboxCalls(
            handle=lambda message: _submit(self._threads, lambda: inbox.handle(message, handlers[message.topic])),
            probe=lambda message: _submit(self._threads, lambda: run_sync(inbox._probe(message))),
            look_up=lambda *arguments: _submit(self._lookup_threads, lambda: run_sync(inbox._look_up(*arguments))),
        )
        try:
            self._subscription.start(calls).result()
        except BaseException:
            self.close()
            raise

    @property
    def is_ready(self) -> bool:
        """False until the broker has accepted the consumer, while it waits for the database, and after `close`."""
        return self._subscription.is_ready()

    def close(self, timeout_s: float = 10) -> None:
        """Stops receiving, and waits at most `timeout_s` for running handlers. It does not interrupt them.

        Open receives take up to two seconds to end. Their messages return to the broker, and use no attempt.
        """
        self._subscription.close(timeout_s)
        self._threads.shutdown(wait=False)
        self._lookup_threads.shutdown(wait=False)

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
        self._inbox = inbox

    async def start(self) -> None:
        """Raises CheckbackError if the broker rejects the consumer, but not if it is unreachable."""
        loop = asyncio.get_running_loop()
        started = self._subscription.start(
            InboxCalls(
                handle=lambda message: asyncio.run_coroutine_threadsafe(self._handle(message), loop),
                probe=lambda message: asyncio.run_coroutine_threadsafe(self._inbox._probe(message), loop),
                look_up=lambda *arguments: asyncio.run_coroutine_threadsafe(self._inbox._look_up(*arguments), loop),
            )
        )
        try:
            await asyncio.wrap_future(started)
        except BaseException:
            await self.close()
            raise

    @property
    def is_ready(self) -> bool:
        """Works like `Consumer.is_ready`."""
        return self._subscription.is_ready()

    async def close(self, timeout_s: float = 10) -> None:
        """Works like `Consumer.close`."""
        await asyncio.to_thread(self._subscription.close, timeout_s)

    async def __aenter__(self) -> "AsyncConsumer":
        await self.start()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


def _submit(threads: ThreadPoolExecutor, function: Callable[[], T]) -> Future[T]:
    return threads.submit(copy_context().run, function)
