"""Receives, renews and acknowledges a group's messages on the transport's event loop. Handlers run elsewhere."""

import asyncio
import logging
import time
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from ._broker import Broker
from ._delivery import Delivery, Scope, repeated_and_successors
from ._dispatcher import Dispatcher
from ._errors import BrokerUnreachableError, CheckbackError
from ._inbox import MAX_BATCH_SIZE, BaseInbox, as_batch_handler
from ._message import Message
from ._outcomes import DEFAULT_INVISIBLE_S, MAX_INVISIBLE_S, report_of
from ._tags import Tags, expressions_by_topic, register_filters, unregister_filters
from ._worker import Worker

if TYPE_CHECKING:
    from ._transport import Transport

_log = logging.getLogger("checkback")

# `close` waits for open receives, because a cancelled one may lose a message, which then uses an attempt.
_LONG_POLL_S = 2
# A worker receives as many messages as it has lately handled in this time, so slow handlers share a backlog.
_RECEIVE_TARGET_S = 0.1
# A message that has waited this long behind a slow handler returns to the broker, where another worker may be free.
_MAX_QUEUE_TIME_S = 1
# `close` waits this much longer than a handler's timeout, for the commit, its confirmation and the acknowledgement.
_CLOSE_MARGIN_S = 10
_HEARTBEAT_INTERVAL_S = 10
# The pause after a failure of the broker.
_BACKOFF_S = 1
# The broker passes these as user properties, because the checkers of official clients read them.
_BROKER_PROPERTIES = ("__transactionId__", "TRANSACTION_CHECK_TIMES")


@dataclass(eq=False)
class _Receipt:
    """A received message that is not yet settled. While it is suspended, its expiry uses no attempt."""

    delivery: Delivery
    system: Any
    is_suspended: bool = False


@dataclass
class Subscription:
    broker: Broker
    inbox: BaseInbox[Any]
    handlers: Mapping[str, Any]
    concurrency: int
    ordered: bool
    explicit_invisible_s: float | None
    tags: Tags
    _dispatchers: dict[str, Dispatcher] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.invisible_s = DEFAULT_INVISIBLE_S if self.explicit_invisible_s is None else self.explicit_invisible_s
        if not self.handlers or self.concurrency < 1 or not 1 <= self.invisible_s <= MAX_INVISIBLE_S:
            raise ValueError(f"a consumer needs a handler, concurrency >= 1, and 1 <= invisible_s <= {MAX_INVISIBLE_S}")
        self.group = self.inbox.group
        self.topics = list(self.handlers)
        self._expressions = expressions_by_topic(self.tags, self.topics)
        self._transport: Transport | None = None
        self._closing = asyncio.Event()
        self._workers: list[Worker] = []
        self._idle_workers = asyncio.LifoQueue[Worker]()
        self._tasks: list[asyncio.Task[None]] = []
        self._receipts: set[_Receipt] = set()
        self._is_registered = False

    def is_ready(self) -> bool:
        has_databases = all(dispatcher.is_ready() for dispatcher in self._dispatchers.values())
        return self._is_registered and has_databases and not self._closing.is_set()

    def start(self, handler_loop: asyncio.AbstractEventLoop | None) -> Future[None]:
        """Without a loop, handlers run in threads."""
        # A service that only publishes does not load gRPC.
        from ._transport import Transport

        if self._transport:
            raise CheckbackError("a consumer starts only once: create a new one")
        self._transport = Transport(self.broker, self.group)
        new_worker = partial(Worker, handler_loop, set())
        for topic, handler in self.handlers.items():
            inbox = self.inbox._of_topic(topic)
            tags = self._expressions[topic]
            self._dispatchers[topic] = Dispatcher(inbox, as_batch_handler(handler), tags, new_worker)
        for _ in range(self.concurrency):
            self._workers.append(new_worker())
            self._idle_workers.put_nowait(self._workers[-1])
        return self._transport.submit(self._start(self._transport))

    def close(self, timeout_s: float | None) -> None:
        if timeout_s is None:
            timeout_s = max(self.inbox._of_topic(topic)._timeout_s for topic in self.topics) + _CLOSE_MARGIN_S
        if self._transport and self._transport.is_running():
            self._transport.submit(self._drain(timeout_s)).result()
            self._transport.close()
            unregister_filters(self._transport)
            for worker in self._workers:
                worker.close()

    async def _start(self, transport: "Transport") -> None:
        register_filters(transport, self.broker.address, self.group, self._expressions)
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
            await asyncio.wait(self._tasks, timeout=max(timeout_s, _LONG_POLL_S + 1))
        if self._receipts:
            _log.warning("the consumer did not stop in %s s: unacknowledged messages will come again", timeout_s)
            await asyncio.gather(*(self._hide(receipt, _BACKOFF_S, suspend=True) for receipt in self._receipts))

    async def _send_heartbeats(self) -> None:
        await self._pause(_HEARTBEAT_INTERVAL_S)
        while not self._closing.is_set():
            with suppress(CheckbackError):  # The receives report a broker that is down.
                await self._heartbeat()
            await self._pause(_HEARTBEAT_INTERVAL_S)

    async def _heartbeat(self) -> None:
        # The broker needs the filters before the first receive. Otherwise a member with tags could skip messages.
        for topic in self.topics:
            headers = {"x-checkback-topic": topic, "x-checkback-tags-bin": self._expressions[topic].encode()}
            await self._call("Heartbeat", headers=headers, client_type="SIMPLE_CONSUMER")

    async def _consume(self, topic: str) -> None:
        dispatcher = self._dispatchers[topic]
        count = 1
        while not self._closing.is_set():
            # Another consumer of the group may still reach the database.
            if not dispatcher.has_database():
                await self._pause(_RECEIVE_TARGET_S)
                continue
            try:
                receipts = await self._receive(topic, dispatcher.handler.size if dispatcher.handler.size > 1 else count)
                if receipts:
                    handling_s = await self._deliver(dispatcher, receipts)
                    rate = len(receipts) / max(handling_s, 1e-6)
                    count = max(1, min(int(rate * _RECEIVE_TARGET_S), 2 * len(receipts), MAX_BATCH_SIZE))
            except Exception as error:
                _log.warning("group %s cannot receive messages of %s: %s", self.group, topic, error)
                await self._pause(_BACKOFF_S)

    async def _receive(self, topic: str, count: int) -> list[_Receipt]:
        headers = {"x-checkback-consume-from": "first", "x-checkback-consume-order": "true" if self.ordered else "key"}
        responses = await self._call(
            "ReceiveMessage",
            min_timeout_s=_LONG_POLL_S + self.broker.request_timeout_s,
            headers=headers,
            message_queue={"topic": {"name": topic}},
            filter_expression={"type": "TAG", "expression": self._expressions[topic]},
            batch_size=count,
            invisible_duration=_duration(self.invisible_s),
            long_polling_timeout=_duration(_LONG_POLL_S),
        )
        receipts = []
        for received in (response.message for response in responses if response.HasField("message")):
            system = received.system_properties
            message = _to_message(topic, received)
            receipts.append(_Receipt(Delivery(message, system.queue_id if self.ordered else message.order_key), system))
        return receipts

    async def _deliver(self, dispatcher: Dispatcher, receipts: list[_Receipt]) -> float:
        """Returns the handling time in seconds."""
        # A message that has come again may be one that kills the process. It runs alone while the others of its
        # kind are suspended, so that they do not become dead letters with it.
        alone = [] if self.ordered else repeated_and_successors([receipt.delivery for receipt in receipts])
        repeated = [receipt for receipt in receipts if receipt.delivery in alone]
        fresh = [receipt for receipt in receipts if receipt not in repeated]
        # A change of the invisible time replaces the receipt handle, so only one task at a time may use a receipt.
        lock = asyncio.Lock()
        self._receipts.update(receipts)
        renewals = asyncio.create_task(self._renew(receipts, lock))
        if len(receipts) > 1 or self._idle_workers.empty():
            async with lock:
                await asyncio.gather(*(self._hide(receipt, self.invisible_s, suspend=True) for receipt in repeated))
        worker = await self._idle_workers.get()
        # All topics share the workers, so the wait for one counts neither as handling time nor towards a withdrawal.
        # Otherwise a quick topic would handle only one message for each call of another topic's slow handler.
        began = time.monotonic()
        withdrawals = asyncio.create_task(self._withdraw(receipts, lock))
        stopped: set[Scope] = set()
        try:
            for part in filter(None, [fresh, *([receipt] for receipt in repeated)]):
                deliveries = [receipt.delivery for receipt in part]
                # Only the first part has several messages, and no scope is stopped before it.
                if deliveries[0].scope not in stopped:
                    async with lock:
                        if part[0].is_suspended and not part[0].delivery.is_withdrawn:
                            await self._hide(part[0], self.invisible_s, suspend=False)
                    try:
                        await dispatcher.deliver(deliveries, worker, self._closing)
                    except Exception:
                        _log.exception("group %s cannot start its handler", self.group)
                stopped.update(it.scope for it in deliveries if it.scope is not None and not it.is_finished)
                async with lock:
                    await self._settle([receipt for receipt in part if not receipt.delivery.is_withdrawn])
        finally:
            self._receipts.difference_update(receipts)
            self._idle_workers.put_nowait(worker)
            renewals.cancel()
            withdrawals.cancel()
        return time.monotonic() - began

    async def _withdraw(self, receipts: list[_Receipt], lock: asyncio.Lock) -> None:
        while True:
            await asyncio.sleep(_MAX_QUEUE_TIME_S)
            async with lock:
                # One message stays until a handler has started, so that each receive makes progress.
                candidates = receipts if any(receipt.delivery.has_started for receipt in receipts) else receipts[1:]
                waiting = [it for it in candidates if it in self._receipts and not it.delivery.has_started]
                for receipt in waiting:
                    receipt.delivery.is_withdrawn = True
                await self._settle(waiting)

    async def _renew(self, receipts: list[_Receipt], lock: asyncio.Lock) -> None:
        while True:
            await asyncio.sleep(self.invisible_s / 3)
            async with lock:
                held = self._receipts.intersection(receipts)
                await asyncio.gather(*(self._hide(it, self.invisible_s, suspend=it.is_suspended) for it in held))

    async def _settle(self, receipts: list[_Receipt]) -> None:
        # The broker must know that a key's earlier messages are finished before it hears of a failure.
        if finished := [receipt for receipt in receipts if receipt.delivery.is_finished]:
            await self._acknowledge(finished)
        await asyncio.gather(*(self._give_back(receipt) for receipt in receipts if not receipt.delivery.is_finished))
        self._receipts.difference_update(receipts)

    async def _give_back(self, receipt: _Receipt) -> None:
        delivery = receipt.delivery
        if delivery.outcome == "postponed":
            return await self._hide(receipt, delivery.return_delay_s, suspend=True)
        report = report_of(delivery.error, ordered=self.ordered, invisible_s=self.explicit_invisible_s)
        if report.outcome != "later":
            message = delivery.message
            place = f"queue {receipt.system.queue_id}, offset {receipt.system.queue_offset}"
            name = f"{message.id} of {message.topic} ({place}, attempt {message.delivery_attempt})"
            _log.error("message %s was not handled by group %s", name, self.group, exc_info=delivery.error)
        await self._hide(receipt, report.duration_s, suspend=report.suspend, headers=report.headers())

    async def _acknowledge(self, receipts: list[_Receipt]) -> None:
        topic = receipts[0].delivery.message.topic
        entries = []
        for receipt in receipts:
            message = receipt.delivery.message
            details = {"checkback_message": message, "checkback_outcome": receipt.delivery.outcome}
            _log.debug("message %s of %s: %s", message.id, topic, receipt.delivery.outcome, extra=details)
            entries.append({"message_id": message.id, "receipt_handle": receipt.system.receipt_handle})
        try:
            await self._call("AckMessage", topic={"name": topic}, entries=entries)
        except CheckbackError as error:
            _log.warning("group %s cannot acknowledge messages of %s: %s", self.group, topic, error)

    async def _hide(
        self, receipt: _Receipt, duration_s: float, *, suspend: bool, headers: Mapping[str, str | bytes] | None = None
    ) -> None:
        """Makes the message invisible for `duration_s` from now."""
        message = receipt.delivery.message
        receipt.is_suspended = suspend
        try:
            responses = await self._call(
                "ChangeInvisibleDuration",
                headers=headers,
                topic={"name": message.topic},
                message_id=message.id,
                receipt_handle=receipt.system.receipt_handle,
                invisible_duration=_duration(duration_s),
                suspend=suspend,
            )
            receipt.system.receipt_handle = responses[0].receipt_handle
        except CheckbackError as error:
            _log.warning("cannot change the invisible time of message %s of %s: %s", message.id, message.topic, error)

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
        order_key=system.message_group or None,
    )
