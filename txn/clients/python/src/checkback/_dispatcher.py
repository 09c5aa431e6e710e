"""Divides received messages into transactions, and decides what follows a failure."""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any

from ._database import Call, Commit, Database, DuplicateInBatchError
from ._delivery import Delivery, Scope, sort_by_shard
from ._errors import CheckbackError, SetupError, TooOldError
from ._inbox import NOT_COMMITTED, BaseInbox, BatchHandler, InboxEntry, commit
from ._tags import require_selected
from ._worker import Worker

_log = logging.getLogger("checkback")

# The consumer still reports that it is ready during a database outage that is shorter than this.
_READINESS_DELAY_S = 3
_MAX_CHECK_PAUSE_S = 5
# Without a growing delay, the backlog of a shard that is down would keep all workers busy.
_MAX_RETURN_DELAY_S = 60
_MAX_SUSPECTS = 1024
# Each abandoned thread keeps a connection of the service's pool, so one message must not have many.
_MAX_HUNG_CALLS_OF_A_MESSAGE = 2


@dataclass
class _Round:
    """The state of one call of `Dispatcher.deliver`. The unconfirmed commits are all in one database."""

    worker: Worker
    entries: dict[Delivery, InboxEntry] = field(default_factory=dict)
    batches: deque[list[Delivery]] = field(default_factory=deque)
    unconfirmed: dict[Delivery, Commit] = field(default_factory=dict)
    stopped_scopes: set[Scope] = field(default_factory=set)

    def database(self, delivery: Delivery) -> Database | None:
        return self.entries[delivery].database if delivery in self.entries else None

    def start(self, delivery: Delivery) -> bool:
        if delivery.is_withdrawn:
            self.stop_scope(delivery)
        elif delivery.scope not in self.stopped_scopes:
            delivery.has_started = True
            return True
        return False

    def stop_scope(self, delivery: Delivery) -> None:
        if delivery.scope is not None:
            self.stopped_scopes.add(delivery.scope)

    def fail(self, delivery: Delivery, error: BaseException | None) -> None:
        delivery.outcome = "failed"
        delivery.error = error
        self.stop_scope(delivery)

    def can_share_confirmation(self, batch: list[Delivery]) -> bool:
        # If a failover has lost a message's commit, the next one of its scope must not commit first.
        scopes = {delivery.scope for delivery in batch if delivery.scope is not None}
        database = self.database(batch[0])
        return all(self.database(it) is database and it.scope not in scopes for it in self.unconfirmed)


class Dispatcher:
    """Passes the messages of one topic to its handler. All methods run on the transport's event loop."""

    def __init__(
        self, inbox: BaseInbox[Any], handler: BatchHandler[Any, object], tags: str, new_worker: Callable[[], Worker]
    ) -> None:
        self.handler = handler
        self._inbox = inbox
        self._tags = tags
        self._new_worker = new_worker
        self._outages: dict[Database, tuple[float, asyncio.Task[None]]] = {}
        # The ids of the messages whose failure may have been an outage, and that are being tried again.
        self._suspects: deque[str] = deque(maxlen=_MAX_SUSPECTS)
        self._hung_calls: dict[Call, str] = {}
        # The start and the end of each database's last outage.
        self._last_outages: dict[Database, tuple[float, float]] = {}

    def has_database(self) -> bool:
        return len(self._outages) < len(self._inbox._databases)

    def is_ready(self) -> bool:
        return any(self._outage_s(database) < _READINESS_DELAY_S for database in self._inbox._databases.values())

    async def deliver(self, deliveries: list[Delivery], worker: Worker, stopping: asyncio.Event) -> None:
        """Sets the outcome of each delivery."""
        state = _Round(worker)
        await self._partition(state, deliveries)
        while state.batches:
            batch = [delivery for delivery in state.batches.popleft() if state.start(delivery)]
            if batch and not stopping.is_set():
                await self._commit(state, batch)
            if state.unconfirmed and not (state.batches and state.can_share_confirmation(state.batches[0])):
                await self._confirm(state)

    async def _partition(self, state: _Round, deliveries: list[Delivery]) -> None:
        async def find_entries(_: Call) -> dict[Delivery, InboxEntry]:
            entries = {}
            for delivery in deliveries:
                try:
                    require_selected(self._tags, delivery.message.tag)
                    entries[delivery] = self._inbox._entry(delivery.message)
                except Exception as error:
                    delivery.error = error
            return entries

        # The user's functions for the key and the shard may block.
        state.entries = await state.worker.run(Call(), find_entries)
        deliveries = sort_by_shard(deliveries, lambda delivery: id(state.database(delivery)))
        for database, group in groupby(deliveries, state.database):
            run = list(group)
            size = self.handler.size if database else 1
            state.batches.extend(run[start : start + size] for start in range(0, len(run), size))

    async def _commit(self, state: _Round, batch: list[Delivery]) -> None:
        database = state.database(batch[0])
        if database is None:
            return state.fail(batch[0], batch[0].error)
        if database in self._outages:
            return self._postpone(state, database, batch)
        self._hung_calls = {call: id for call, id in self._hung_calls.items() if not call.has_ended}
        hung_ids = list(self._hung_calls.values())
        if any(hung_ids.count(delivery.message.id) >= _MAX_HUNG_CALLS_OF_A_MESSAGE for delivery in batch):
            hung = CheckbackError("earlier calls of the handler have not returned")
            return self._retry_or_fail(state, batch, hung, may_be_outage=False)
        call = Call()
        entries = [state.entries[delivery] for delivery in batch]
        try:
            committed = await state.worker.run(call, lambda call: commit(call, entries, self.handler))
        except Exception as error:
            if call.is_abandoned:
                database.forget_check()
                if call.is_inserting:
                    # Probably a slow handler of a duplicate locks the row. The next check shows an outage.
                    return self._postpone(state, database, batch)
                if call.has_run_handler and len(batch) > 1:
                    return state.batches.extendleft([delivery] for delivery in reversed(batch))
                if call.has_run_handler:
                    self._hung_calls[call] = batch[0].message.id
            if call.has_run_handler or isinstance(error, DuplicateInBatchError | TooOldError):
                return self._retry_or_fail(state, batch, error, may_be_outage=call.may_be_outage)
            self._begin_outage(database, error)
            return self._postpone(state, database, batch)
        state.unconfirmed.update(dict.fromkeys(batch, committed))

    async def _confirm(self, state: _Round) -> None:
        commits = state.unconfirmed
        state.unconfirmed = {}
        entries = [state.entries[delivery] for delivery in commits]
        database = entries[0].database
        rows = [entry.row for entry in entries]
        epochs = {committed.epoch for committed in commits.values()}
        try:
            keys = await state.worker.run(Call(), lambda call: database.confirm(call, rows, epochs))
        except Exception as error:
            self._begin_outage(database, error)
            return self._postpone(state, database, list(commits))
        missing = []
        for delivery, committed in commits.items():
            if state.entries[delivery].row["row_key"] in keys:
                delivery.outcome = "handled" if committed.is_new else "duplicate"
            else:
                missing.append(delivery)
        if missing:
            self._retry_or_fail(state, missing, CheckbackError(NOT_COMMITTED), may_be_outage=True)

    def _retry_or_fail(self, state: _Round, batch: list[Delivery], error: Exception, *, may_be_outage: bool) -> None:
        delivery = batch[0]
        if len(batch) > 1:
            size = min(-(-len(batch) // 2), self.handler.size)
            state.batches.extendleft(batch[start : start + size] for start in reversed(range(0, len(batch), size)))
        elif delivery.message.id in self._suspects:
            self._suspects.remove(delivery.message.id)
            state.fail(delivery, error)
        elif not may_be_outage:
            state.fail(delivery, error)
        else:
            # Only another try tells an outage from a message that breaks its connection or its commit.
            _log.warning("message %s failed and is tried again at once: %r", delivery.message.id, error)
            self._suspects.append(delivery.message.id)
            state.batches.appendleft(batch)

    def _postpone(self, state: _Round, database: Database, batch: list[Delivery]) -> None:
        for delivery in batch:
            delivery.return_delay_s = self._backoff_s(database, _MAX_RETURN_DELAY_S)
            state.stop_scope(delivery)

    def _begin_outage(self, database: Database, error: Exception) -> None:
        if database not in self._outages:
            now = time.monotonic()
            began_at, ended_at = self._last_outages.get(database, (now, now))
            # If the check passes although each commit fails, that is still one outage.
            began_at = began_at if now - ended_at < _MAX_CHECK_PAUSE_S else now
            self._outages[database] = (began_at, asyncio.create_task(self._wait_for(database, error)))

    async def _wait_for(self, database: Database, cause: Exception) -> None:
        logged = None
        with closing(self._new_worker()) as worker:
            while True:
                if str(cause) != logged:
                    logged = str(cause)
                    level = logging.ERROR if isinstance(cause, SetupError) else logging.WARNING
                    _log.log(level, "group %s waits for the database: %r", self._inbox.group, cause)
                await asyncio.sleep(self._backoff_s(database, _MAX_CHECK_PAUSE_S))
                try:
                    await worker.run(Call(), database.check)
                    break
                except Exception as error:
                    cause = error
        self._last_outages[database] = (self._outages.pop(database)[0], time.monotonic())

    def _outage_s(self, database: Database) -> float:
        outage = self._outages.get(database)
        return time.monotonic() - outage[0] if outage else 0

    def _backoff_s(self, database: Database, limit_s: float) -> float:
        return min(max(self._outage_s(database) / 2, 1), limit_s)
