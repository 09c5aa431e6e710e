"""Starts and stops the parts of a consumer, and keeps it a member of its group. See docs/internals/consumers.md."""

import asyncio
import logging
from collections.abc import Coroutine, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ._broker import Broker
from ._buffer import Buffer
from ._dispatcher import Dispatcher
from ._errors import BrokerUnreachableError, CheckbackError
from ._inbox import BaseInbox, as_batch_handler
from ._outages import Outages
from ._outcomes import MAX_INVISIBLE_S
from ._receiver import BACKOFF_S, LONG_POLL_S, Receiver
from ._reporter import Reporter
from ._run import Topic
from ._tags import Tags, expressions_by_topic, register_filters, unregister_filters
from ._telemetry import ConsumerTelemetry
from ._watchdog import Watchdog
from ._worker import LoopWorker, ThreadWorker

if TYPE_CHECKING:
    from ._transport import Transport

_log = logging.getLogger("checkback")

# `close` waits this much longer than a handler's timeout, for the commit, its confirmation and the acknowledgement.
_CLOSE_MARGIN_S = 10
_HEARTBEAT_INTERVAL_S = 10


@dataclass
class Subscription:
    broker: Broker
    inbox: BaseInbox[Any]
    handlers: Mapping[str, Any]
    concurrency: int
    ordered: bool
    invisible_s: float | None
    tags: Tags

    def __post_init__(self) -> None:
        is_invisible_valid = self.invisible_s is None or 1 <= self.invisible_s <= MAX_INVISIBLE_S
        if not self.handlers or self.concurrency < 1 or not is_invisible_valid:
            raise ValueError(f"a consumer needs a handler, concurrency >= 1, and 1 <= invisible_s <= {MAX_INVISIBLE_S}")
        self.group = self.inbox.group
        self._expressions = expressions_by_topic(self.tags, self.handlers)
        self._topics = [self._new_topic(name) for name in self.handlers]
        self._buffer = Buffer(self.concurrency, self._topics)
        self._transport: Transport | None = None
        # The transport cancels these when it closes.
        self._tasks: list[asyncio.Task[None]] = []
        self._consuming: asyncio.Task[None] | None = None
        self._is_closing = False

    def is_ready(self) -> bool:
        if not self._consuming or self._is_closing:
            return False
        return all(not it.is_rejected and self._outages.is_ready(it.topic.inbox) for it in self._receivers)

    def start(self, handler_loop: asyncio.AbstractEventLoop | None) -> Future[None]:
        """Without a loop, handlers run in threads."""
        # A service that only publishes does not load gRPC.
        from ._transport import Transport

        if self._transport:
            raise CheckbackError("a consumer starts only once: create a new one")
        transport = self._transport = Transport(self.broker, self.group)
        self._handler_loop = handler_loop
        self._watchdog = Watchdog(handler_loop)
        self._outages = Outages(self.group, transport.loop, self._watchdog.run_apart)
        self._reporter = Reporter(transport, self._buffer, ordered=self.ordered, invisible_s=self.invisible_s)
        self._receivers = [
            Receiver(transport, topic, self._buffer, self._reporter, self._outages, self.ordered)
            for topic in self._topics
        ]
        return transport.submit(self._start(transport))

    def close(self, timeout_s: float | None) -> None:
        if timeout_s is None:
            timeout_s = max(topic.inbox._timeout_s for topic in self._topics) + _CLOSE_MARGIN_S
        if self._transport and self._transport.is_running():
            self._transport.submit(self._drain(timeout_s)).result()
            self._transport.close()
            unregister_filters(self._transport)

    def _new_topic(self, name: str) -> Topic:
        handler = as_batch_handler(self.handlers[name])
        telemetry = ConsumerTelemetry(self.group, name)
        return Topic(name, self._expressions[name], self.inbox._of_topic(name), handler, telemetry)

    async def _start(self, transport: "Transport") -> None:
        register_filters(transport, self.broker.address, self.group, self._expressions)
        try:
            await self._register(transport)
        except BrokerUnreachableError as error:
            _log.warning("group %s waits for the broker: %s", self.group, error)
            self._spawn(self._register_later(transport))
        except CheckbackError as error:
            raise CheckbackError(f"cannot start group {self.group} at {self.broker.address}: {error}") from error

    async def _register(self, transport: "Transport") -> None:
        for topic in self._topics:
            # The broker creates a missing topic, if its settings allow that.
            await transport.call("QueryRoute", topic={"name": topic.name})
        await self._heartbeat(transport)
        if not self._is_closing:
            self._start_workers()
            self._spawn(self._send_heartbeats(transport))
            self._consuming = asyncio.create_task(self._consume())

    async def _register_later(self, transport: "Transport") -> None:
        while not self._consuming and not self._is_closing:
            try:
                await self._register(transport)
            except CheckbackError as error:
                _log.warning("group %s waits for the broker: %s", self.group, error)
                await asyncio.sleep(BACKOFF_S)

    def _start_workers(self) -> None:
        self._spawn(self._watchdog.run())
        parts = (self._buffer, Dispatcher(self._buffer, self._reporter, self._outages), self._watchdog)
        for _ in range(self.concurrency):
            (LoopWorker(*parts, self._handler_loop) if self._handler_loop else ThreadWorker(*parts)).start()

    async def _consume(self) -> None:
        """Returns after a close, once all messages are reported."""

        async def receive() -> None:
            await asyncio.gather(*(receiver.run() for receiver in self._receivers))
            self._reporter.stop()

        await asyncio.gather(receive(), self._reporter.run())

    async def _drain(self, timeout_s: float) -> None:
        self._is_closing = True
        self._buffer.close()
        for receiver in self._receivers:
            receiver.stop()
        if self._consuming:
            await asyncio.wait([self._consuming], timeout=max(timeout_s, LONG_POLL_S + 1))
            self._consuming.cancel()
        if self._buffer.held():
            _log.warning("the consumer did not stop in %s s: unacknowledged messages will come again", timeout_s)
            # A silent broker would need a timeout for each few messages. The transport cancels what is left.
            await asyncio.wait([asyncio.create_task(self._reporter.return_all())], timeout=_CLOSE_MARGIN_S)

    async def _send_heartbeats(self, transport: "Transport") -> None:
        while True:
            await asyncio.sleep(_HEARTBEAT_INTERVAL_S)
            with suppress(CheckbackError):  # The receives report a broker that is down.
                await self._heartbeat(transport)

    async def _heartbeat(self, transport: "Transport") -> None:
        # The broker needs the filters before the first receive. Otherwise a member with tags could skip messages.
        for topic in self._topics:
            headers: dict[str, str | bytes] = {
                "x-checkback-topic": topic.name,
                "x-checkback-tags-bin": topic.tags.encode(),
            }
            await transport.call_as_group("Heartbeat", headers=headers, client_type="SIMPLE_CONSUMER")

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(coroutine))
