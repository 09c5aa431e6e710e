"""The messages that a consumer holds: how many more it receives, and what each worker does next. It does no IO.

docs/internals/consumers.md explains the rules.
"""

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from ._database import Commit, Database
from ._run import Batch, Confirmation, Job, Run, Task, Topic

# The time in which the workers should handle the messages that wait for them.
PREFETCH_TIME_S = 0.1
MAX_PREFETCH = 512
# This stops the receives while confirmations or acknowledgements fall behind. The workers' own messages come on top.
MAX_HELD = 4096
# After this time a waiting message returns to the broker, where another consumer may be free.
MAX_QUEUE_TIME_S = 1
# This lets the commits of a busy consumer share a confirmation.
CONFIRM_INTERVAL_S = 0.05
# A busy run waits for at most so many commits, so that its key keeps a share of the workers.
BUSY_RUN_COMMITS = 16

# Tells a worker or a receiver to ask again. Any thread may call it, and it must not block.
Waker = Callable[[], object]


class Wait(NamedTuple):
    """The worker has no job until it is woken, or `timeout_s` has passed."""

    timeout_s: float | None


@dataclass(slots=True)
class _Load:
    """A topic's part of the buffer and of the workers."""

    queued_messages: int = 0
    busy_workers: int = 0
    # This counts the messages of quick transactions, and fades with PREFETCH_TIME_S from `handled_at` on.
    handled: float = 0
    handled_at: float = -math.inf
    waiting_receiver: Waker | None = None

    def recently_handled(self, now: float) -> float:
        return self.handled * math.exp((self.handled_at - now) / PREFETCH_TIME_S)


class Buffer:
    """All topics and workers of a consumer share it. Any thread may call its methods, and none of them waits."""

    def __init__(self, workers: int, topics: Iterable[Topic], clock: Callable[[], float] = time.monotonic) -> None:
        self._workers = workers
        self._clock = clock
        self._lock = threading.Lock()
        self._loads = {topic: _Load() for topic in topics}
        self._max_held = workers * max(topic.handler.size for topic in self._loads) + MAX_HELD
        self._is_closed = False
        # This has each message from its receive until its report.
        self._held: set[Task] = set()
        self._queue: deque[Run] = deque()
        self._busy_workers = 0
        # The last one is woken first, so a quiet consumer uses one thread and its connection.
        self._idle_workers: dict[Waker, None] = {}
        self._unconfirmed: dict[Database, Confirmation] = {}
        self._has_unconfirmed_key = self._has_unconfirmed_busy_run = False
        self._confirm_at = -math.inf
        self._due_confirmations: list[Confirmation] = []

    def room(self, topic: Topic, wake: Waker) -> int:
        """Returns the size of the topic's next receive. If that is 0, `wake` is called when it has changed."""
        with self._lock:
            room = self._room(topic)
            self._loads[topic].waiting_receiver = None if room else wake
            return room

    def add(self, runs: list[Run]) -> None:
        """Queues the runs of a receive."""
        with self._lock:
            for run in runs:
                self._held.update(run.tasks)
            self._queue.extend(runs)
            self._count_as_queued(runs)

    def resume(self, runs: list[Run]) -> None:
        """Queues runs again, before all others."""
        with self._lock:
            self._queue.extendleft(reversed(runs))
            self._count_as_queued(runs)

    def take(self, wake: Waker) -> Job | Wait | None:
        """Returns a worker's next job, which ends with `release`, or None once the worker may end."""
        with self._lock:
            self._idle_workers.pop(wake, None)
            now = self._clock()
            if self._is_confirmation_due(now):
                self._due_confirmations += self._unconfirmed.values()
                self._unconfirmed = {}
                self._has_unconfirmed_key = self._has_unconfirmed_busy_run = False
                self._confirm_at = now + CONFIRM_INTERVAL_S
            job: Job
            if self._due_confirmations:
                job = self._due_confirmations.pop(0)
            elif self._is_closed:
                return None
            elif self._queue:
                job = self._take_batch()
            else:
                self._idle_workers[wake] = None
                return Wait(self._confirm_at - now if self._unconfirmed else None)
            self._busy_workers += 1
            # This job may be slow, so another worker must look after the rest.
            if self._queue or self._unconfirmed or self._due_confirmations:
                self._wake_worker()
            return job

    def add_commit(self, database: Database, batch: Batch, commit: Commit) -> None:
        """Keeps a commit for the next confirmation."""
        with self._lock:
            if database not in self._unconfirmed:
                self._unconfirmed[database] = Confirmation(database, [])
            self._unconfirmed[database].commits.append((batch, commit))
            for run in batch.runs:
                self._has_unconfirmed_key |= run.has_key
                self._has_unconfirmed_busy_run |= run.is_busy

    def release(self, job: Job, handled: int, duration_s: float) -> bool:
        """Ends a job that has handled so many messages. Returns True if the workers have nothing left to do."""
        with self._lock:
            self._busy_workers -= 1
            if isinstance(job, Batch):
                load = self._loads[job.topic]
                load.busy_workers -= 1
                if duration_s < PREFETCH_TIME_S:
                    now = self._clock()
                    load.handled, load.handled_at = load.recently_handled(now) + handled, now
                self._wake_receiver(job.topic)
            return not (self._busy_workers or self._queue or self._unconfirmed or self._due_confirmations)

    def withdraw(self) -> list[Task]:
        """Removes the runs that have waited too long, or all once the buffer is closed, and returns their tasks."""
        with self._lock:
            oldest = math.inf if self._is_closed else self._clock() - MAX_QUEUE_TIME_S
            tasks = [task for run in self._queue if run.queued_at < oldest for task in run.tasks]
            if tasks:
                self._queue = deque(run for run in self._queue if run.queued_at >= oldest)
            for task in tasks:
                self._loads[task.topic].queued_messages -= 1
            return tasks

    def forget(self, reported: list[Task]) -> None:
        with self._lock:
            self._held.difference_update(reported)
            for topic in self._loads:
                self._wake_receiver(topic)

    def held(self) -> list[Task]:
        with self._lock:
            return list(self._held)

    def close(self) -> None:
        """Lets the workers end, once they have confirmed their commits."""
        with self._lock:
            self._is_closed = True
            while self._idle_workers:
                self._wake_worker()

    def _room(self, topic: Topic) -> int:
        """Is 0 while more messages wait than would be received, so that a backlog comes in large receives."""
        load = self._loads[topic]
        prefetch = min(int(load.recently_handled(self._clock())), MAX_PREFETCH)
        room = (self._workers - load.busy_workers) * topic.handler.size + prefetch - load.queued_messages
        return 0 if room < load.queued_messages or len(self._held) >= self._max_held else room

    def _count_as_queued(self, runs: list[Run]) -> None:
        now = self._clock()
        for run in runs:
            run.queued_at = now
            self._loads[run.tasks[0].topic].queued_messages += len(run.tasks)
        if runs:
            self._wake_worker()

    def _is_confirmation_due(self, now: float) -> bool:
        """Commits wait for the interval, unless the next message of a key may wait for them."""
        if self._has_unconfirmed_busy_run:
            commits = sum(len(confirmation.commits) for confirmation in self._unconfirmed.values())
            is_awaited = not self._queue or commits >= BUSY_RUN_COMMITS
        else:
            is_awaited = self._has_unconfirmed_key and not self._queue and not self._busy_workers
        return bool(self._unconfirmed) and (is_awaited or self._is_closed or now >= self._confirm_at)

    def _take_batch(self) -> Batch:
        """Takes the first message of the queue, and those that can share its transaction."""
        first = self._queue[0].tasks[0]
        batch = Batch(first.topic, [], [])
        load = self._loads[first.topic]
        skipped = []
        while self._queue and (room := first.max_batch_size - len(batch.tasks)):
            run = self._queue.popleft()
            run.taken = 0
            for task in run.tasks[:room]:
                if task is not first and not task.can_share_transaction(first):
                    break
                batch.tasks.append(task)
                run.taken += 1
            if run.taken:
                batch.runs.append(run)
                load.queued_messages -= len(run.tasks)
            else:
                skipped.append(run)
        self._queue.extendleft(reversed(skipped))
        load.busy_workers += 1
        self._wake_receiver(first.topic)
        return batch

    def _wake_worker(self) -> None:
        if self._idle_workers:
            wake, _ = self._idle_workers.popitem()
            wake()

    def _wake_receiver(self, topic: Topic) -> None:
        load = self._loads[topic]
        if load.waiting_receiver and self._room(topic):
            load.waiting_receiver()
            load.waiting_receiver = None
