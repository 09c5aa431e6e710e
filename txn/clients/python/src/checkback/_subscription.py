"""Receives, renews and acknowledges a group's messages on the transport's event loop. Handlers run elsewhere."""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from ._broker import Broker
from ._errors import BrokerUnreachableError, CheckbackError, DatabaseUnavailableError
from ._message import Message
from ._watchdog import supervise

if TYPE_CHECKING:
    from ._transport import Transport

_log = logging.getLogger("checkback")

# `close` waits for open receives, because a cancelled one may lose a message, which then uses an attempt.
_LONG_POLL_S = 2
# The consumer still reports that it is ready during a database outage that is shorter than this.
_READINESS_DELAY_S = 3
# An outage interrupts at most one message for each running handler.
_MAX_INTERRUPTED_MESSAGES = 1024
_HEARTBEAT_INTERVAL_S = 10
# The pause after a failure of the broker, the database or an ordered message.
_BACKOFF_S = 1
# The longest invisible duration that the broker accepts.
_MAX_INVISIBLE_S = 12 * 3600
# The broker passes these as user properties, because the checkers of official clients read them.
_BROKER_PROPERTIES = ("__transactionId__", "TRANSACTION_CHECK_TIMES")


Outcome = Literal["handled", "failed", "outage", "closed"]


@dataclass
class InboxCalls:
    """Each function starts a call in the message's database, in a thread or on the caller's event loop."""

    handle: Callable[[Message], Future[bool]]
    probe: Callable[[Message], Future[None]]
    look_up: Callable[[Message, str], Future[None]]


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
        self._tasks_in_handler: set[object] = set()
        self._interrupted_ids: deque[str] = deque(maxlen=_MAX_INTERRUPTED_MESSAGES)
        self._is_registered = False
        self._outage_began_at: float | None = None

    def is_ready(self) -> bool:
        began_at = self._outage_began_at
        has_outage = began_at is not None and time.monotonic() - began_at > _READINESS_DELAY_S
        return self._is_registered and not has_outage and not self._closing.is_set()

    def start(self, inbox: InboxCalls) -> Future[None]:
        # A service that only publishes does not load gRPC.
        from ._transport import Transport

        if self._transport:
            raise CheckbackError("a consumer starts only once: create a new one")
        self._inbox = inbox
        self._transport = Transport(self.broker, self.group)
        return self._transport.submit(self._start(self._transport))

    def close(self, timeout_s: float) -> None:
        if self._transport and self._transport.is_running():
            self._transport.submit(self._drain(timeout_s)).result()
            self._transport.close()

    async def _start(self, transport: "Transport") -> None:
        self._closed = asyncio.create_task(self._closing.wait())
        try:
            await self._register(transport)
        except BrokerUnreachableError as error:
            _log.warning("group %s waits for the broker: %s", self.group, error)
            self._tasks.append(asyncio.create_task(self._register_later(transport)))
        except CheckbackError as error:
            raise CheckbackError(f"cannot start group {self.group} at {self.broker.address}: {error}") from error

    async def _register(self, transport: "Transport") -> None:
        for topic in self.topics:
            # The broker creates a missing topic, if its settings allow that.
            await transport.call("QueryRoute", topic={"name": topic})
        await self._heartbeat()
        self._is_registered = True
        self._tasks += [asyncio.create_task(self._consume(topic)) for topic in self.topics * self.concurrency]
        self._tasks.append(asyncio.create_task(self._send_heartbeats()))

    async def _register_later(self, transport: "Transport") -> None:
        while not self._is_registered and not self._closing.is_set():
            try:
                await self._register(transport)
            except CheckbackError as error:
                _log.warning("group %s waits for the broker: %s", self.group, error)
                await self._pause(_BACKOFF_S)

    async def _drain(self, timeout_s: float) -> None:
        self._closing.set()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=timeout_s)
        # The other tasks wait only for calls to the broker, which have their own timeouts.
        if others := [task for task in self._tasks if task not in self._tasks_in_handler]:
            await asyncio.wait(others)
        if self._tasks_in_handler:
            _log.warning("the consumer did not stop in %s s: unacknowledged messages will come again", timeout_s)

    async def _send_heartbeats(self) -> None:
        await self._pause(_HEARTBEAT_INTERVAL_S)
        while not self._closing.is_set():
            with suppress(CheckbackError):  # The receives report a broker that is down.
                await self._heartbeat()
            await self._pause(_HEARTBEAT_INTERVAL_S)

    async def _heartbeat(self) -> None:
        # The broker needs the filters before the first receive. Otherwise a member with tags could skip messages.
        for topic in self.topics:
            headers = {"x-checkback-topic": topic, "x-checkback-tags-bin": b"*"}
            await self._call("Heartbeat", headers=headers, client_type="SIMPLE_CONSUMER")

    async def _consume(self, topic: str) -> None:
        while not self._closing.is_set():
            try:
                for received in await self._receive(topic):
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
        message = _to_message(topic, received)
        match await self._handle_in_slot(message, system, name):
            case "handled":
                entry = {"message_id": system.message_id, "receipt_handle": system.receipt_handle}
                await self._call("AckMessage", topic={"name": topic}, entries=[entry])
            case "failed" if not self.ordered:
                await self._hide(topic, system, self.invisible_s, suspend=False)
            case "outage":
                # Return the message, because another consumer of the group may still reach the database.
                await self._hide(topic, system, _BACKOFF_S, suspend=True)
                recovery = asyncio.create_task(self._wait_for_database(message))
                await asyncio.wait([recovery, self._closed], return_when=asyncio.FIRST_COMPLETED)
            case _:
                await self._hide(topic, system, _BACKOFF_S, suspend=True)

    async def _handle_in_slot(self, message: Message, system: Any, name: str) -> Outcome:
        """Waits for a free handler slot and runs the handler, and keeps the message invisible during both.

        If the process dies, the redelivery counts as a retry only if the handler had started.
        """
        renew = partial(self._hide, message.topic, system, self.invisible_s)
        slot = asyncio.create_task(self._handler_slots.acquire())
        is_suspended = False
        while await self._is_renewal_due(slot, self._closed):
            await renew(suspend=True)
            is_suspended = True
        if slot.cancel():
            return "closed"
        self._tasks_in_handler.add(asyncio.current_task())
        try:
            if is_suspended:
                await renew(suspend=False)
            handling = asyncio.create_task(self._handle(message, name))
            while await self._is_renewal_due(handling):
                await renew(suspend=False)
            return handling.result()
        finally:
            self._tasks_in_handler.discard(asyncio.current_task())
            self._handler_slots.release()

    async def _is_renewal_due(self, *tasks: asyncio.Task[Any]) -> bool:
        """Returns False as soon as one of the tasks has ended."""
        done, _ = await asyncio.wait(tasks, timeout=self.invisible_s / 3, return_when=asyncio.FIRST_COMPLETED)
        return not done

    async def _handle(self, message: Message, name: str) -> Outcome:
        # The connection may have died in the handler or the commit. Only another try tells that from a bad message.
        may_retry = not self.ordered and message.id not in self._interrupted_ids
        has_failed = False
        while not self._closing.is_set():
            error = await self._supervise(self._inbox.handle, message)
            if error is None:
                return "handled"
            if isinstance(error, DatabaseUnavailableError):
                _log.warning("%s waits for the database: %s", name, error)
                if has_failed:
                    # A message that crashes the database must use its attempts, too.
                    self._interrupted_ids.append(message.id)
                return "outage"
            if has_failed or not may_retry:
                _log.error("%s failed in attempt %d", name, message.delivery_attempt, exc_info=error)
                return "failed"
            _log.warning("%s failed and is tried again at once: %r", name, error)
            has_failed = True
        return "closed"

    async def _wait_for_database(self, message: Message) -> None:
        self._outage_began_at = self._outage_began_at or time.monotonic()
        await self._pause(_BACKOFF_S)
        while not self._closing.is_set():
            async with self._handler_slots:
                if await self._supervise(self._inbox.probe, message) is None:
                    self._outage_began_at = None
                    return
            await self._pause(_BACKOFF_S)

    async def _supervise(self, call: Callable[[Message], Future[Any]], message: Message) -> BaseException | None:
        try:
            return await supervise(partial(call, message), partial(self._inbox.look_up, message))
        except RuntimeError as error:
            if not self._closing.is_set():
                _log.error("group %s stops, because its event loop or the main thread has ended: %s", self.group, error)
            self._closing.set()
            return error

    async def _hide(self, topic: str, system: Any, duration_s: float, *, suspend: bool) -> None:
        """Makes the message invisible for `duration_s`. With `suspend`, the redelivery does not count as a retry."""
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
