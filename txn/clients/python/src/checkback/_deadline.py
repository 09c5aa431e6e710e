"""Limits the time of a block in the current task, as `asyncio.timeout` does since Python 3.11."""

import asyncio
import sys


class Deadline:
    """Cancels the block, and raises TimeoutError. `asyncio.wait_for` would cost a task and turns of the event loop."""

    def __init__(self, timeout_s: float) -> None:
        task = asyncio.current_task()
        assert task, "a deadline needs a task"
        self._task = task
        self._timeout_s = timeout_s
        self._has_expired = False
        self._earlier_cancellations = task.cancelling() if sys.version_info >= (3, 11) else 0

    def __enter__(self) -> asyncio.TimerHandle:
        self._timer = self._task.get_loop().call_later(self._timeout_s, self._expire)
        return self._timer

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._timer.cancel()
        if not self._has_expired:
            return
        is_cancelled_by_others = sys.version_info >= (3, 11) and self._task.uncancel() > self._earlier_cancellations
        if isinstance(error, asyncio.CancelledError) and not is_cancelled_by_others:
            raise TimeoutError(f"no response within {self._timeout_s:g} s") from error

    def _expire(self) -> None:
        self._has_expired = True
        self._task.cancel()
