"""Workers take their jobs from the buffer, and run them in a thread or on the caller's event loop."""

import asyncio
import threading
from dataclasses import dataclass
from functools import partial

from ._buffer import Buffer, Wait
from ._coroutines import run_sync
from ._database import Call
from ._dispatcher import Dispatcher
from ._errors import CheckbackError
from ._run import Job
from ._signal import call_soon
from ._watchdog import Watchdog, outcome_of, start_thread


@dataclass(eq=False)
class ThreadWorker:
    """Its thread keeps thread-local connections between jobs. A new one replaces it when its call is abandoned."""

    buffer: Buffer
    dispatcher: Dispatcher
    watchdog: Watchdog

    def start(self) -> None:
        start_thread(self._work)

    def _work(self) -> None:
        woken = threading.Event()
        while (job := self.buffer.take(woken.set)) is not None:
            if isinstance(job, Wait):
                woken.wait(job.timeout_s)
                woken.clear()
                continue
            call = Call()
            self.watchdog.watch(call, partial(self._abandon, call, job))
            result = run_sync(outcome_of(call, self.dispatcher.run(call, job)))
            if not self.watchdog.release(call):
                return
            self.dispatcher.end(call, job, result)

    def _abandon(self, call: Call, job: Job, error: Exception) -> None:
        self.dispatcher.end(call, job, error)
        self.start()


@dataclass(eq=False)
class LoopWorker:
    """Each job is a task with a context of its own. No task waits for jobs, so no cancellation ends the worker."""

    buffer: Buffer
    dispatcher: Dispatcher
    watchdog: Watchdog
    loop: asyncio.AbstractEventLoop
    _task: asyncio.Task[object] | None = None
    _timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        call_soon(self.loop, self._take)

    def _take(self) -> None:
        if self._task:
            return
        if self._timer:
            self._timer.cancel()
        job = self.buffer.take(self.start)
        if isinstance(job, Wait):
            self._timer = None if job.timeout_s is None else self.loop.call_later(job.timeout_s, self._take)
        elif job is not None:
            call = Call()
            self._task = self.loop.create_task(outcome_of(call, self.dispatcher.run(call, job)))
            self._task.add_done_callback(partial(self._end, call, job))
            self.watchdog.watch(call, partial(self._abandon, call, job, self._task))

    def _end(self, call: Call, job: Job, task: asyncio.Task[object]) -> None:
        if self.watchdog.release(call):
            result = CheckbackError("the event loop has cancelled the call") if task.cancelled() else task.result()
            self.dispatcher.end(call, job, result)
            self._task = None
            self._take()

    def _abandon(self, call: Call, job: Job, task: asyncio.Task[object], error: Exception) -> None:
        call_soon(self.loop, task.cancel)
        self.dispatcher.end(call, job, error)
        self._task = None
        self.start()
