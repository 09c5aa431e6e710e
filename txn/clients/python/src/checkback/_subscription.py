"""Receives, renews and acknowledges a group's messages on the transport's event loop. Handlers run elsewhere."""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from ._broker import Broker
from ._errors import CheckbackError, DatabaseUnavailableError
from ._message import Message
from ._transport import Transport

_log = logging.getLogger("checkback")

_LONG_POLL_S = 20
_HEARTBEAT_INTERVAL_S = 10
# The pause after a failure of the broker, the database or an ordered message.
_BACKOFF_S = 1
# The broker rejects a longer time.
_MAX_INVISIBLE_S = 12 * 3600
# The broker passes these as user properties, because the checkers of official clients read them.
_BROKER_PROPERTIES = ("__transactionId__", "TRANSACTION_CHECK_TIMES")


@dataclass
class Subscription:
    broker: Broker
    group: str
    topics: list[str]
    concurrency: int
    ordered: bool
    invisible_s: float

    def __post_init__(self) -> None:
        if not self.topics or self.concurrency < 1 or not 1 <= self.invisible_s <= _MAX_INVISIBLE_S:
            raise ValueError(
                f"a consumer needs a handler, concurrency >= 1, and 1 <= invisible_s <= {_MAX_INVISIBLE_S}"
            )
        self._transport: Transport | None = None
        self._closing = asyncio.Event()
        self._handler_slots = asyncio.Semaphore(self.concurrency)
        self._tasks: list[asyncio.Task[None]] = []
        self._receives: set[asyncio.Task[Any]] = set()

    def start(self, run_handler: Callable[[Message], Future[bool]]) -> Future[None]:
        if self._transport:
            raise CheckbackError("a consumer starts only once: create a new one")
        self._run_handler = run_handler
        self._transport = Transport(self.broker, self.group)
        return self._transport.submit(self._start(self._transport))

    def close(self, timeout_s: float) -> None:
        if self._transport and self._transport.is_running():
            self._transport.submit(self._drain(timeout_s)).result()
            self._transport.close()

    async def _start(self, transport: Transport) -> None:
        try:
            for topic in self.topics:
                await transport.query_route(topic)
            await self._call("Heartbeat", client_type="SIMPLE_CONSUMER")
        except CheckbackError as error:
            raise CheckbackError(f"cannot start group {self.group} at {self.broker.address}: {error}") from error
        self._tasks = [asyncio.create_task(self._consume(topic)) for topic in self.topics * self.concurrency]
        self._tasks.append(asyncio.create_task(self._send_heartbeats()))

    async def _drain(self, timeout_s: float) -> None:
        self._closing.set()
        for receive in self._receives:
            receive.cancel()
        if self._tasks:
            _, unfinished = await asyncio.wait(self._tasks, timeout=timeout_s)
            if unfinished:
                _log.warning("the consumer did not stop in %s s: unacknowledged messages will come again", timeout_s)

    async def _send_heartbeats(self) -> None:
        await self._pause(_HEARTBEAT_INTERVAL_S)
        while not self._closing.is_set():
            with suppress(CheckbackError):  # The receives report a broker that is down.
                await self._call("Heartbeat", client_type="SIMPLE_CONSUMER")
            await self._pause(_HEARTBEAT_INTERVAL_S)

    async def _consume(self, topic: str) -> None:
        while not self._closing.is_set():
            receive = asyncio.create_task(self._receive(topic))
            self._receives.add(receive)
            receive.add_done_callback(self._receives.discard)
            try:
                for received in await receive:
                    await self._deliver(topic, received)
            except Exception as error:
                _log.warning("group %s cannot receive or acknowledge messages of %s: %s", self.group, topic, error)
                await self._pause(_BACKOFF_S)

    async def _receive(self, topic: str) -> list[Any]:
        headers = {"x-checkback-consume-from": "first"}
        if self.ordered:
            headers["x-checkback-consume-order"] = "true"
        responses = await self._call(
            "ReceiveMessage",
            min_timeout_s=_LONG_POLL_S + self.broker.request_timeout_s,
            headers=headers,
            message_queue={"topic": {"name": topic}},
            filter_expression={"type": "TAG", "expression": "*"},
            batch_size=1,
            invisible_duration=_duration(self.invisible_s),
            long_polling_timeout=_duration(_LONG_POLL_S),
        )
        return [response.message for response in responses if response.HasField("message")]

    async def _deliver(self, topic: str, received: Any) -> None:
        system = received.system_properties
        name = f"message {system.message_id} of {topic}"
        if self.ordered:
            name += f" (group {self.group}, queue {system.queue_id}, offset {system.queue_offset})"
        handling = asyncio.create_task(self._handle(_to_message(topic, received), name))
        while not handling.done():
            await asyncio.wait([handling], timeout=self.invisible_s / 3)
            if not handling.done():
                await self._hide(topic, system, self.invisible_s, suspend=True)
        match handling.result():
            case "handled":
                entry = {"message_id": system.message_id, "receipt_handle": system.receipt_handle}
                await self._call("AckMessage", topic={"name": topic}, entries=[entry])
            case "failed" if not self.ordered:
                await self._hide(topic, system, self.invisible_s, suspend=False)
            case _:
                await self._hide(topic, system, _BACKOFF_S, suspend=True)

    async def _handle(self, message: Message, name: str) -> Literal["handled", "failed", "closed"]:
        # The connection may have died in the handler or the commit. Only another try tells that from a bad message.
        may_retry = not self.ordered
        has_logged_outage = False
        async with self._handler_slots:
            while not self._closing.is_set():
                error = await self._try_handler(message)
                if error is None:
                    return "handled"
                if isinstance(error, DatabaseUnavailableError):
                    if not has_logged_outage:
                        _log.warning("%s waits for the database: %s", name, error)
                    has_logged_outage = True
                    await self._pause(_BACKOFF_S)
                elif may_retry:
                    _log.warning("%s failed and is tried again at once: %r", name, error)
                    may_retry = False
                else:
                    _log.error("%s failed in attempt %d", name, message.delivery_attempt, exc_info=error)
                    return "failed"
        return "closed"

    async def _try_handler(self, message: Message) -> BaseException | None:
        """Returns the handler's error. Raising its CancelledError or SystemExit here would stop the consumer."""
        try:
            result = asyncio.wrap_future(self._run_handler(message))
        except RuntimeError as error:
            _log.error("group %s stops, because its event loop or the main thread has ended: %s", self.group, error)
            self._closing.set()
            return error
        await asyncio.wait([result])
        return asyncio.CancelledError() if result.cancelled() else result.exception()

    async def _hide(self, topic: str, system: Any, duration_s: float, *, suspend: bool) -> None:
        """Makes the message invisible from now. With `suspend`, the end of that time uses up no attempt."""
        try:
            responses = await self._call(
                "ChangeInvisibleDuration",
                topic={"name": topic},
                message_id=system.message_id,
                receipt_handle=system.receipt_handle,
                invisible_duration=_duration(duration_s),
                suspend=suspend,
            )
            system.receipt_handle = responses[0].receipt_handle
        except CheckbackError as error:
            _log.warning("cannot change the invisible time of message %s of %s: %s", system.message_id, topic, error)

    async def _call(self, method: str, **arguments: Any) -> list[Any]:
        assert self._transport, "the subscription has started"
        return await self._transport.call(method, group={"name": self.group}, **arguments)

    async def _pause(self, duration_s: float) -> None:
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._closing.wait(), duration_s)


def _duration(seconds: float) -> dict[str, int]:
    return {"seconds": int(seconds), "nanos": int(seconds % 1 * 10**9)}


def _to_message(topic: str, received: Any) -> Message:
    system = received.system_properties
    return Message(
        id=system.message_id,
        topic=topic,
        body=received.body,
        tag=system.tag or None,
        keys=tuple(system.keys),
        properties={name: value for name, value in received.user_properties.items() if name not in _BROKER_PROPERTIES},
        delivery_attempt=system.delivery_attempt or 1,
        born_ms=system.born_timestamp.seconds * 1000 + system.born_timestamp.nanos // 10**6,
    )
