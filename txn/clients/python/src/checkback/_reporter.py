"""Tells the broker what has become of a consumer's messages, and renews the unfinished ones."""

import asyncio
import logging
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

from ._buffer import Buffer
from ._errors import CheckbackError
from ._outcomes import DEFAULT_INVISIBLE_S, duration, report_of
from ._run import Task, Topic
from ._signal import Signal

if TYPE_CHECKING:
    from ._transport import Transport

_log = logging.getLogger("checkback")

# This lets the messages of a busy consumer share an acknowledgement, which costs the broker a sync.
_REPORT_INTERVAL_S = 0.01
# This is well below the shortest invisible duration, and below the buffer's MAX_QUEUE_TIME_S.
_RENEWAL_CHECK_INTERVAL_S = 0.25
# The broker's limit for one acknowledgement.
_MAX_ACK_ENTRIES = 1024
# Calls that begin together wait for each other's CPU time, which counts towards their timeouts.
_MAX_CONCURRENT_CALLS = 32
# A message whose handler outlasts `close` comes again after this time.
_ABANDONED_RETURN_DELAY_S = 1


class Reporter:
    """Runs on the transport's event loop. Any thread may call `add` and `request_flush`."""

    def __init__(self, transport: "Transport", buffer: Buffer, *, ordered: bool, invisible_s: float | None) -> None:
        """`invisible_s` is None unless the user has set it."""
        self.invisible_s = invisible_s or DEFAULT_INVISIBLE_S
        self._explicit_invisible_s = invisible_s
        self._transport = transport
        self._buffer = buffer
        self._ordered = ordered
        self._lock = threading.Lock()
        self._ended: list[Task] = []
        self._added = Signal(transport.loop)
        self._urgent = Signal(transport.loop)
        self._is_stopping = False
        self._check_renewals_at = 0.0

    def add(self, tasks: list[Task]) -> None:
        """Takes tasks that have their outcomes."""
        with self._lock:
            self._ended += tasks
        self._added.set()

    def request_flush(self) -> None:
        """Ends the pause between two reports."""
        self._urgent.set()

    def next_renewal(self) -> float:
        return time.monotonic() + self.invisible_s / 3

    def stop(self) -> None:
        """Lets `run` return once all messages are reported. Call it after the last receive."""
        self._is_stopping = True
        self._added.set()

    async def run(self) -> None:
        while not self._is_stopping or self._buffer.held():
            await self._added.wait(_RENEWAL_CHECK_INTERVAL_S)
            await self._flush()
            if time.monotonic() >= self._check_renewals_at:
                await self._renew()
            await self._urgent.wait(_REPORT_INTERVAL_S)

    async def return_all(self) -> None:
        """Returns the messages that are still held, without using their attempts. `run` must have ended."""
        await _for_each(self._buffer.held(), lambda task: self._hide(task, _ABANDONED_RETURN_DELAY_S, suspend=True))

    async def _flush(self) -> None:
        # This comes first, so that no withdrawn message is reported before an earlier one of its key.
        withdrawn = self._buffer.withdraw()
        with self._lock:
            ended, self._ended = self._ended + withdrawn, []
        try:
            await self._report(ended)
        except Exception:
            # A logging filter may raise, for example. The broker delivers the messages again.
            _log.exception("group %s cannot report its messages", self._transport.group)
        self._buffer.forget(ended)

    async def _report(self, ended: list[Task]) -> None:
        finished: dict[Topic, list[Task]] = {}
        unfinished = []
        for task in ended:
            if task.outcome in ("handled", "duplicate"):
                finished.setdefault(task.topic, []).append(task)
            else:
                unfinished.append(task)
        # The broker must know that a key's earlier messages are finished before it hears of a failure.
        for topic, tasks in finished.items():
            for start in range(0, len(tasks), _MAX_ACK_ENTRIES):
                await self._acknowledge(topic, tasks[start : start + _MAX_ACK_ENTRIES])
        await _for_each(unfinished, self._give_back)

    async def _renew(self) -> None:
        now = time.monotonic()
        self._check_renewals_at = now + _RENEWAL_CHECK_INTERVAL_S
        due = [task for task in self._buffer.held() if task.renew_at < now]
        for task in due:
            task.renew_at = self.next_renewal()
        await _for_each(due, lambda task: self._hide(task, self.invisible_s, suspend=False))

    async def _acknowledge(self, topic: Topic, tasks: list[Task]) -> None:
        for outcome, count in Counter(task.outcome for task in tasks).items():
            topic.telemetry.count_deliveries(outcome, count)
        if _log.isEnabledFor(logging.DEBUG):
            for task in tasks:
                details = {"checkback_message": task.message, "checkback_outcome": task.outcome}
                _log.debug("message %s of %s: %s", task.message.id, topic.name, task.outcome, extra=details)
        entries = [{"message_id": task.message.id, "receipt_handle": task.system.receipt_handle} for task in tasks]
        try:
            await self._transport.call_as_group("AckMessage", topic={"name": topic.name}, entries=entries)
        except CheckbackError as error:
            _log.warning("group %s cannot acknowledge messages of %s: %s", self._transport.group, topic.name, error)

    async def _give_back(self, task: Task) -> None:
        if task.outcome == "postponed":
            # A message that no worker has taken is no delivery.
            if task.error is not None:
                task.topic.telemetry.count_deliveries("postponed")
            return await self._hide(task, task.return_delay_s, suspend=True)
        report = report_of(task.error, ordered=self._ordered, invisible_s=self._explicit_invisible_s)
        task.topic.telemetry.count_deliveries(report.outcome or "failed")
        if report.outcome != "later":
            message = task.message
            place = f"queue {task.system.queue_id}, offset {task.system.queue_offset}"
            name = f"{message.id} of {message.topic} ({place}, attempt {message.delivery_attempt})"
            _log.error("message %s was not handled by group %s", name, self._transport.group, exc_info=task.error)
        await self._hide(task, report.duration_s, suspend=report.suspend, headers=report.headers())

    async def _hide(
        self, task: Task, duration_s: float, *, suspend: bool, headers: Mapping[str, str | bytes] | None = None
    ) -> None:
        """Makes the message invisible for `duration_s` from now. With `suspend`, that uses no attempt."""
        message = task.message
        try:
            responses = await self._transport.call_as_group(
                "ChangeInvisibleDuration",
                headers=headers,
                topic={"name": message.topic},
                message_id=message.id,
                receipt_handle=task.system.receipt_handle,
                invisible_duration=duration(duration_s),
                suspend=suspend,
            )
            task.system.receipt_handle = responses[0].receipt_handle
        except CheckbackError as error:
            _log.warning("cannot change the invisible time of message %s of %s: %s", message.id, message.topic, error)


async def _for_each(tasks: list[Task], action: Callable[[Task], Awaitable[None]]) -> None:
    for start in range(0, len(tasks), _MAX_CONCURRENT_CALLS):
        await asyncio.gather(*map(action, tasks[start : start + _MAX_CONCURRENT_CALLS]))
