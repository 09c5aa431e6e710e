"""Wakes an event loop from any thread."""

import asyncio
import contextvars
from collections.abc import Callable
from contextlib import suppress


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Does nothing if the loop is closed. The callback does not inherit the caller's context, such as its trace."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, context=contextvars.Context())


class Signal:
    """Any thread sets it, and one task of `loop` waits for it. Only the first `set` after a wait wakes the loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        if not self._is_set:
            self._is_set = True
            if self._waiter:
                call_soon(self._loop, self._wake)

    async def wait(self, timeout_s: float | None = None) -> None:
        """Clears the signal, so look for the reason of a `set` only after this has returned. It may return early."""
        # `set` writes and reads in the opposite order, so one of the two sees the other.
        self._waiter = self._loop.create_future()
        timer = None if timeout_s is None or self._is_set else self._loop.call_later(timeout_s, self._wake)
        try:
            if not self._is_set:
                await self._waiter
        finally:
            self._waiter = None
            self._is_set = False
            if timer:
                timer.cancel()

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)
