"""A received message, and the messages that must be handled with it or after it."""

from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

from ._database import Commit, Database
from ._inbox import BaseInbox, BatchHandler, InboxEntry
from ._message import Message
from ._telemetry import ConsumerTelemetry

# A postponed message returns without using an attempt.
Outcome = Literal["handled", "duplicate", "failed", "postponed"]

# This is short, because the broker itself holds a message behind the unfinished one of its key.
_UNSTARTED_RETURN_DELAY_S = 0.1


@dataclass(eq=False)
class Topic:
    """What a consumer does with the messages of one topic."""

    name: str
    tags: str
    inbox: BaseInbox[Any]
    handler: BatchHandler[Any, object]
    telemetry: ConsumerTelemetry


@dataclass(eq=False, slots=True)
class Task:
    """A received message, and what has become of it."""

    topic: Topic
    message: Message
    # This has the receipt handle. Only the reporter uses it, because a renewal may replace the handle.
    system: Any
    renew_at: float
    # This shrinks when a batch with this message fails.
    max_batch_size: int
    # The first worker that takes the task sets `entry`, or says in `defect` why the message cannot be handled.
    entry: InboxEntry | None = None
    defect: Exception | None = None
    outcome: Outcome = "postponed"
    error: Exception | None = None
    return_delay_s: float = _UNSTARTED_RETURN_DELAY_S

    @property
    def database(self) -> Database | None:
        return self.entry.database if self.entry else None

    def can_share_transaction(self, other: "Task") -> bool:
        return (
            self.topic is other.topic
            and self.database is other.database
            and self.max_batch_size == other.max_batch_size
        )


@dataclass(eq=False, slots=True)
class Run:
    """The unfinished messages of one receive and order key, in their order. A message without a key is a run by itself.

    The broker delivers no second run of a key, so different runs never wait for each other.
    """

    tasks: list[Task]
    # The broker holds its successors back until it is acknowledged.
    has_key: bool
    # So many of its first tasks are in a batch.
    taken: int = 0
    # It came with several messages, so the broker probably has more of its key.
    is_busy: bool = False
    queued_at: float = 0


class Batch(NamedTuple):
    """The tasks of one transaction, and the runs that they are taken from."""

    topic: Topic
    runs: list[Run]
    tasks: list[Task]


class Confirmation(NamedTuple):
    """The batches whose transactions in one database have reported success."""

    database: Database
    commits: list[tuple[Batch, Commit]]


Job = Batch | Confirmation


def new_runs(tasks: list[Task], *, ordered: bool) -> list[Run]:
    """Divides the tasks of a receive. An ordered consumer has a run for each queue."""
    runs: dict[object, Run] = {}
    for task in tasks:
        key = task.system.queue_id if ordered else task.message.order_key or task
        if earlier := runs.get(key):
            earlier.tasks.append(task)
            earlier.is_busy = True
        else:
            runs[key] = Run([task], has_key=key is not task)
    return list(runs.values())
