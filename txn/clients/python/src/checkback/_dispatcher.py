"""What a worker does with a job: it handles a batch or confirms commits, and decides what follows a failure."""

import logging
import threading
import time
from collections import deque
from typing import Any, Protocol

from ._buffer import Buffer
from ._database import NOT_COMMITTED, Call, Commit, Database, DuplicateInBatchError
from ._errors import CheckbackError, TooOldError
from ._inbox import commit
from ._outages import Outages
from ._run import Batch, Confirmation, Job, Outcome, Task
from ._tags import require_selected

_log = logging.getLogger("checkback")

# Without a growing delay, the backlog of a shard that is down would keep all workers busy.
_MAX_RETURN_DELAY_S = 60
_MAX_SUSPECTS = 1024
# Each abandoned thread keeps a connection of the service's pool, so one message must not have many.
_MAX_HUNG_CALLS_OF_A_MESSAGE = 2


class Reports(Protocol):
    """The part of the reporter that workers use."""

    def add(self, tasks: list[Task]) -> None: ...

    def request_flush(self) -> None: ...


class _HungCallsError(CheckbackError):
    """Too many abandoned calls of this message's handler still run."""


class _KnownOutageError(CheckbackError):
    """The batch has not been tried, so it says nothing new about the database."""


# A message is at fault, although its handler has not run.
_MESSAGE_ERRORS = (DuplicateInBatchError, TooOldError, _HungCallsError)


class Dispatcher:
    """All workers share it. `run` may hang and be abandoned, so only `end` decides about messages."""

    def __init__(self, buffer: Buffer, reporter: Reports, outages: Outages) -> None:
        self._buffer = buffer
        self._reporter = reporter
        self._outages = outages
        self._lock = threading.Lock()
        # The ids of the messages whose failure may have been an outage, and that are being tried again.
        self._suspects: deque[str] = deque(maxlen=_MAX_SUSPECTS)
        self._hung_calls: dict[Call, str] = {}

    async def run(self, call: Call, job: Job) -> Commit | set[bytes] | None:
        """Returns a batch's commit, the confirmed keys, or None for a batch that must be divided first."""
        if isinstance(job, Confirmation):
            rows = [task.entry.row for batch, _ in job.commits for task in batch.tasks if task.entry]
            return await job.database.confirm(call, rows, {committed.epoch for _, committed in job.commits})
        first, *others = job.tasks
        for task in job.tasks:
            _locate(task)
        if others and not all(task.entry and task.can_share_transaction(first) for task in others):
            return None
        entries = [task.entry for task in job.tasks if task.entry]
        if entries and self._outages.includes(entries[0].database):
            raise _KnownOutageError("the consumer waits for the database")
        with job.topic.telemetry.processing([task.message for task in job.tasks]):
            if first.defect:
                raise first.defect
            if self._hung_calls:
                self._require_few_hung_calls(job)
            return await commit(call, entries, job.topic.handler)

    def end(self, call: Call, job: Job, result: Any) -> None:
        """`result` is what `run` has returned, or its error."""
        handled = 0
        duration_s = time.monotonic() - call.began_at
        if isinstance(job, Confirmation):
            self._end_confirmation(job, result)
        elif result is None:
            self._buffer.resume(job.runs)
        else:
            handled = len(job.tasks)
            if not isinstance(result, _KnownOutageError):
                job.topic.telemetry.record_duration(duration_s, has_failed=isinstance(result, Exception))
            self._end_batch(call, job, result)
        if self._buffer.release(job, handled, duration_s):
            self._reporter.request_flush()

    def _end_batch(self, call: Call, batch: Batch, result: Commit | Exception) -> None:
        database = batch.tasks[0].database
        if isinstance(result, Exception):
            self._end_failed_batch(call, batch, result)
        elif database and database.needs_confirmation:
            self._buffer.add_commit(database, batch, result)
        else:
            self._finish([batch], "handled")

    def _end_failed_batch(self, call: Call, batch: Batch, error: Exception) -> None:
        database = batch.tasks[0].database
        if database and call.is_abandoned:
            database.forget_check()
        if call.is_abandoned and (call.has_run_handler or not batch.tasks[-1].entry):
            self._end_hung_batch(call, batch, error)
        elif not database or call.has_run_handler or isinstance(error, _MESSAGE_ERRORS):
            self._retry_or_fail(batch, error, may_be_outage=call.may_be_outage)
        else:
            # If the insert hangs, probably a slow handler of a duplicate locks the row. The next check shows an outage.
            is_row_locked = call.is_abandoned and call.is_inserting
            if not is_row_locked and not isinstance(error, _KnownOutageError):
                self._outages.begin(database, error)
            self._postpone(database, batch, error)

    def _end_hung_batch(self, call: Call, batch: Batch, error: Exception) -> None:
        if len(batch.tasks) > 1:
            # Each half with the message that hangs would wait for the whole timeout again.
            return self._resume(batch, size=1)
        with self._lock:
            self._hung_calls[call] = batch.tasks[0].message.id
        self._retry_or_fail(batch, error, may_be_outage=call.may_be_outage)

    def _require_few_hung_calls(self, batch: Batch) -> None:
        with self._lock:
            self._hung_calls = {call: id for call, id in self._hung_calls.items() if not call.has_ended}
            hung_ids = list(self._hung_calls.values())
        if any(hung_ids.count(task.message.id) >= _MAX_HUNG_CALLS_OF_A_MESSAGE for task in batch.tasks):
            raise _HungCallsError("earlier calls of the handler have not returned")

    def _end_confirmation(self, confirmation: Confirmation, keys: set[bytes] | Exception) -> None:
        if isinstance(keys, Exception):
            self._outages.begin(confirmation.database, keys)
            for batch, _ in confirmation.commits:
                self._postpone(confirmation.database, batch, keys)
            return
        finished: dict[Outcome, list[Batch]] = {"handled": [], "duplicate": []}
        for batch, committed in confirmation.commits:
            if all(task.entry and task.entry.row["row_key"] in keys for task in batch.tasks):
                finished["handled" if committed.is_new else "duplicate"].append(batch)
            else:
                self._retry_or_fail(batch, CheckbackError(NOT_COMMITTED), may_be_outage=True)
        for outcome, batches in finished.items():
            if batches:
                self._finish(batches, outcome)

    def _finish(self, batches: list[Batch], outcome: Outcome) -> None:
        """Lets the runs continue. They wait until now, because a failover may lose an unconfirmed commit."""
        tasks = [task for batch in batches for task in batch.tasks]
        for task in tasks:
            task.outcome = outcome
        self._reporter.add(tasks)
        busy_runs = [run for batch in batches for run in batch.runs if run.is_busy]
        for run in busy_runs:
            del run.tasks[: run.taken]
        if not all(run.tasks for run in busy_runs):
            self._reporter.request_flush()
        if unfinished := [run for run in busy_runs if run.tasks]:
            self._buffer.resume(unfinished)

    def _retry_or_fail(self, batch: Batch, error: Exception, *, may_be_outage: bool) -> None:
        if len(batch.tasks) > 1:
            return self._resume(batch, size=(len(batch.tasks) + 1) // 2)
        id = batch.tasks[0].message.id
        with self._lock:
            is_second_try = id in self._suspects
            if is_second_try:
                self._suspects.remove(id)
            elif may_be_outage:
                self._suspects.append(id)
        if is_second_try or not may_be_outage:
            return self._stop(batch, "failed", error)
        # Only another try tells an outage from a message that breaks its connection or its commit.
        _log.warning("message %s failed and is tried again at once: %r", id, error)
        self._resume(batch, size=1)

    def _resume(self, batch: Batch, size: int) -> None:
        for task in batch.tasks:
            task.max_batch_size = min(task.max_batch_size, size)
        self._buffer.resume(batch.runs)

    def _postpone(self, database: Database, batch: Batch, error: Exception) -> None:
        for task in batch.tasks:
            task.return_delay_s = self._outages.pause_s(database, _MAX_RETURN_DELAY_S)
        self._stop(batch, "postponed", error)

    def _stop(self, batch: Batch, outcome: Outcome, error: Exception) -> None:
        """Ends a batch without its effect. The later messages of its runs go back, too."""
        for task in batch.tasks:
            task.outcome, task.error = outcome, error
        self._reporter.add([task for run in batch.runs for task in run.tasks])


def _locate(task: Task) -> None:
    """A worker does this, because the user's functions for the key and the shard may block."""
    if not (task.entry or task.defect):
        try:
            require_selected(task.topic.tags, task.message.tag)
            task.entry = task.topic.inbox._entry(task.message)
        except Exception as error:
            task.defect, task.max_batch_size = error, 1
