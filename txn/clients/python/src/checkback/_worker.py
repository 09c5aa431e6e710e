"""Runs an inbox's calls in a thread or on the caller's event loop, and stops waiting for one that has expired."""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from ._coroutines import T, run_sync
from ._database import Call
from ._errors import CheckbackError

# Each abandoned call keeps a thread or a task, and perhaps a connection. Beyond this limit, workers wait for theirs.
_MAX_ABANDONED_CALLS = 64

_Calls = SimpleQueue[tuple[Coroutine[Any, Any, Any], Future[Any]] | None]


class Worker:
    """Runs one call at a time. Without `loop` it has a thread, which keeps thread-local connections between calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None, abandoned: set[Call]) -> None:
        self._loop = loop
        self._abandoned = abandoned
        self._calls: _Calls | None = None

    async def run(self, call: Call, start: Callable[[Call], Coroutine[Any, Any, T]]) -> T:
        result = asyncio.wrap_future(self._submit(_outcome_of(start, call)))
        while not (await asyncio.wait([result], timeout=max(call.expires_at - time.monotonic(), 0.1)))[0]:
            self._abandoned -= {earlier for earlier in self._abandoned if earlier.has_ended}
            if time.monotonic() > call.expires_at and len(self._abandoned) < _MAX_ABANDONED_CALLS:
                call.is_abandoned = True
                self._abandoned.add(call)
                # This cancels a task. A thread continues until its handler or its driver returns.
                result.cancel()
                self.close()
                culprit = "the handler or its commit" if call.has_run_handler else "the database"
                raise CheckbackError(f"{culprit} has exceeded its timeout")
        if result.cancelled():
            raise CheckbackError("the event loop has cancelled the call")
        outcome = result.result()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def close(self) -> None:
        """Lets the thread end after its call. The next call gets a new one."""
        if self._calls:
            self._calls.put(None)
        self._calls = None

    def _submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        if self._loop:
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        if not self._calls:
            self._calls = SimpleQueue()
            # An executor's thread would keep the process from exiting while its call hangs.
            threading.Thread(target=_serve, args=[self._calls], name="checkback-handler", daemon=True).start()
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        self._calls.put((coroutine, future))
        return future


def _serve(calls: _Calls) -> None:
    for coroutine, future in iter(calls.get, None):
        try:
            future.set_result(run_sync(coroutine))
        except AssertionError as error:
            future.set_exception(error)


async def _outcome_of(start: Callable[[Call], Coroutine[Any, Any, T]], call: Call) -> T | Exception:
    """Returns an error as a value. A future would pass SystemExit or a cancellation on, which ends the consumer."""
    try:
        return await start(call)
    except Exception as error:
        return error
    except BaseException as error:
        return CheckbackError(f"the handler has raised {error!r}")
    finally:
        call.has_ended = True
