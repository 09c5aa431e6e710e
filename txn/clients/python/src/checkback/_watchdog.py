"""Abandons the calls that have expired, so that a handler or a database that hangs does not keep a worker."""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from ._coroutines import run_sync
from ._database import Call
from ._errors import CheckbackError

# Each abandoned call keeps a thread or a task, and perhaps a connection. Beyond this limit, workers wait for theirs.
_MAX_ABANDONED_CALLS = 64
# A call expires ten seconds after its timeout, so this adds little.
_CHECK_INTERVAL_S = 0.25


class Watchdog:
    """Either `release` returns True for a call, or its `on_expiry` runs. Without `handler_loop`, calls use threads."""

    def __init__(self, handler_loop: asyncio.AbstractEventLoop | None) -> None:
        self._handler_loop = handler_loop
        self._lock = threading.Lock()
        self._watched: dict[Call, Callable[[Exception], object]] = {}
        self._abandoned: list[Call] = []

    def watch(self, call: Call, on_expiry: Callable[[Exception], object]) -> None:
        """`on_expiry` runs on the event loop of `run`."""
        with self._lock:
            self._watched[call] = on_expiry

    def release(self, call: Call) -> bool:
        """Returns False if the call has been abandoned."""
        with self._lock:
            return self._watched.pop(call, None) is not None

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            self._abandoned = [call for call in self._abandoned if not call.has_ended]
            now = time.monotonic()
            with self._lock:
                expired = [call for call in self._watched if now > call.expires_at]
                owners = {call: self._watched.pop(call) for call in expired[: self._allowance()]}
            for call, on_expiry in owners.items():
                call.is_abandoned = True
                self._abandoned.append(call)
                on_expiry(_timeout_of(call))

    async def run_apart(self, operation: Callable[[Call], Coroutine[Any, Any, object]]) -> object:
        """Runs one call beside the workers, and returns its result or its error."""
        call = Call()
        result = asyncio.wrap_future(self._submit(outcome_of(call, operation(call))))
        # This cancels a task. A thread continues until its driver returns.
        self.watch(call, lambda _: result.cancel())
        await asyncio.wait([result])
        self.release(call)
        return _timeout_of(call) if result.cancelled() else result.result()

    def _allowance(self) -> int:
        return _MAX_ABANDONED_CALLS - len(self._abandoned)

    def _submit(self, coroutine: Coroutine[Any, Any, object]) -> Future[object]:
        if self._handler_loop:
            return asyncio.run_coroutine_threadsafe(coroutine, self._handler_loop)
        future: Future[object] = Future()
        future.set_running_or_notify_cancel()
        start_thread(lambda: future.set_result(run_sync(coroutine)))
        return future


def start_thread(target: Callable[[], object]) -> None:
    # An executor's thread would keep the process from exiting while its call hangs.
    threading.Thread(target=target, name="checkback-handler", daemon=True).start()


async def outcome_of(call: Call, operation: Coroutine[Any, Any, object]) -> object:
    """Returns an error as a value. SystemExit or a cancellation would otherwise end the worker."""
    try:
        return await operation
    except Exception as error:
        return error
    except BaseException as error:
        return CheckbackError(f"the handler has raised {error!r}")
    finally:
        call.has_ended = True


def _timeout_of(call: Call) -> CheckbackError:
    culprit = "the handler or its commit" if call.has_run_handler else "the database"
    return CheckbackError(f"{culprit} has exceeded its timeout")
