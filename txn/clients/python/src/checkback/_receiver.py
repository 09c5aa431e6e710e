"""Keeps one receive of a topic open while the buffer has room for its messages."""

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ._buffer import Buffer
from ._errors import BrokerRejectionError
from ._message import Message
from ._outages import Outages
from ._outcomes import duration
from ._reporter import Reporter
from ._run import Task, Topic, new_runs
from ._signal import Signal

if TYPE_CHECKING:
    from ._transport import Transport

_log = logging.getLogger("checkback")

# `close` waits for open receives, because a cancelled one may lose a message, which then uses an attempt.
LONG_POLL_S = 2
# The pause after a failure of the broker.
BACKOFF_S = 1
# A consumer without a database looks this often whether that has returned.
_OUTAGE_POLL_INTERVAL_S = 0.1
# The broker passes these as user properties, because the checkers of official clients read them.
_BROKER_PROPERTIES = ("__transactionId__", "TRANSACTION_CHECK_TIMES")


@dataclass
class Receiver:
    """Runs on the transport's event loop."""

    transport: "Transport"
    topic: Topic
    buffer: Buffer
    reporter: Reporter
    outages: Outages
    ordered: bool
    # The broker has rejected a receive, and has accepted none since.
    is_rejected: bool = False

    def __post_init__(self) -> None:
        self._is_stopping = False
        self._stopped = Signal(self.transport.loop)
        self._has_room = Signal(self.transport.loop)

    def stop(self) -> None:
        """Lets `run` return after the open receive."""
        self._is_stopping = True
        self._stopped.set()
        self._has_room.set()

    async def run(self) -> None:
        while not self._is_stopping:
            if not (count := self.buffer.room(self.topic, self._has_room.set)):
                await self._has_room.wait()
            elif not self.outages.has_database(self.topic.inbox):
                # Another consumer of the group may still reach the database.
                await self._stopped.wait(_OUTAGE_POLL_INTERVAL_S)
            else:
                try:
                    self.buffer.add(new_runs(await self._receive(count), ordered=self.ordered))
                    self.is_rejected = False
                except Exception as error:
                    self.is_rejected |= isinstance(error, BrokerRejectionError)
                    group = self.transport.group
                    _log.warning("group %s cannot receive messages of %s: %s", group, self.topic.name, error)
                    await self._stopped.wait(BACKOFF_S)

    async def _receive(self, count: int) -> list[Task]:
        topic = self.topic
        renew_at = self.reporter.next_renewal()
        headers = {"x-checkback-consume-from": "first", "x-checkback-consume-order": "true" if self.ordered else "key"}
        responses = await self.transport.call_as_group(
            "ReceiveMessage",
            long_poll_s=LONG_POLL_S,
            headers=headers,
            message_queue={"topic": {"name": topic.name}},
            filter_expression={"type": "TAG", "expression": topic.tags},
            batch_size=count,
            invisible_duration=duration(self.reporter.invisible_s),
            long_polling_timeout=duration(LONG_POLL_S),
        )
        return [_to_task(topic, response.message, renew_at) for response in responses if response.HasField("message")]


def _to_task(topic: Topic, received: Any, renew_at: float) -> Task:
    system = received.system_properties
    properties = received.user_properties
    born = system.born_timestamp
    message = Message(
        id=system.message_id,
        topic=topic.name,
        body=received.body,
        tag=system.tag or None,
        keys=tuple(system.keys),
        properties={name: properties[name] for name in properties if name not in _BROKER_PROPERTIES},
        delivery_attempt=system.delivery_attempt or 1,
        born_ms=born.seconds * 1000 + born.nanos // 10**6,
        order_key=system.message_group or None,
    )
    return Task(topic, message, system, renew_at, topic.handler.size)
