"""Which databases of a consumer are unavailable, and the checks that end their outages."""

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from ._database import Call, Database
from ._errors import SetupError
from ._inbox import BaseInbox
from ._signal import call_soon

_log = logging.getLogger("checkback")

# The consumer still reports that it is ready during a database outage that is shorter than this.
_READINESS_DELAY_S = 3
_MAX_CHECK_PAUSE_S = 5

# Runs an operation beside the workers, and returns its result or its error.
RunApart = Callable[[Callable[[Call], Coroutine[Any, Any, object]]], Coroutine[Any, Any, object]]


class Outages:
    """Any thread may call its methods. `loop` waits between the checks."""

    def __init__(self, group: str, loop: asyncio.AbstractEventLoop, run_apart: RunApart) -> None:
        self._group = group
        self._loop = loop
        self._run_apart = run_apart
        self._lock = threading.Lock()
        self._began_at: dict[Database, float] = {}
        # The start and the end of each database's last outage.
        self._last: dict[Database, tuple[float, float]] = {}
        # The event loop keeps only weak references to its tasks.
        self._checks: dict[Database, asyncio.Task[None]] = {}

    def includes(self, database: Database) -> bool:
        return database in self._began_at

    def has_database(self, inbox: BaseInbox[Any]) -> bool:
        return not all(map(self.includes, inbox._databases.values()))

    def is_ready(self, inbox: BaseInbox[Any]) -> bool:
        return any(self._duration_s(database) < _READINESS_DELAY_S for database in inbox._databases.values())

    def pause_s(self, database: Database, limit_s: float) -> float:
        """Grows with the outage."""
        return min(max(self._duration_s(database) / 2, 1), limit_s)

    def begin(self, database: Database, cause: Exception) -> None:
        with self._lock:
            if database in self._began_at:
                return
            now = time.monotonic()
            began_at, ended_at = self._last.get(database, (now, now))
            # If the check passes although each commit fails, that is still one outage.
            self._began_at[database] = began_at if now - ended_at < _MAX_CHECK_PAUSE_S else now
        call_soon(self._loop, partial(self._start_checks, database, cause))

    def _start_checks(self, database: Database, cause: Exception) -> None:
        self._checks[database] = self._loop.create_task(self._wait_for(database, cause))

    async def _wait_for(self, database: Database, cause: object) -> None:
        logged = None
        while isinstance(cause, Exception):
            if str(cause) != logged:
                logged = str(cause)
                level = logging.ERROR if isinstance(cause, SetupError) else logging.WARNING
                _log.log(level, "group %s waits for the database: %r", self._group, cause)
            await asyncio.sleep(self.pause_s(database, _MAX_CHECK_PAUSE_S))
            cause = await self._run_apart(database.check)
        with self._lock:
            self._last[database] = (self._began_at.pop(database), time.monotonic())

    def _duration_s(self, database: Database) -> float:
        now = time.monotonic()
        return now - self._began_at.get(database, now)
