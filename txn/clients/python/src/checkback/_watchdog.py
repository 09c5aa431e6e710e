"""Limits how long a consumer waits for its database. Drivers wait without a limit on a connection that is silent.

The watchdog runs on the subscription's event loop. It shuts the socket down, which wakes any driver.
"""

import asyncio
import math
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

from ._errors import CheckbackError, DatabaseUnavailableError

# The inbox's own statements are quick. A handler's statement may be slow, so the server is asked about it instead.
_OWN_STATEMENTS_TIMEOUT_S = 10
_LOOKUP_INTERVAL_S = 5
# A miss is a lookup that finds no running statement while the driver waits. One miss proves nothing, because the
# response may be in transit.
_MAX_MISSES = 2
_TICK_S = 0.25
_SILENT = "the database does not respond, so the connection was closed"


class Watch:
    """The connection that one call of the inbox uses at present. Both the call and the watchdog access it."""

    def __init__(self) -> None:
        # The label names the server's session. It is set from the handler's start to the transaction's end.
        self.label: str | None = None
        self.is_waiting: Callable[[], bool] = lambda: False
        self.abort_cause: CheckbackError | None = None
        self._deadline = math.inf
        self._timeout_error: CheckbackError | None = None
        self._socket: int | None = None
        self._lock = threading.RLock()

    def attach(self, driver_connection: Any) -> None:
        with self._lock:
            self.detach()
            self.abort_cause = None
            # Duplicate the file descriptor: once the driver closes its own, another connection may reuse that number.
            with suppress(AttributeError):  # The driver is unknown, so only its own timeouts apply.
                self._socket = socket.dup(_file_descriptor(driver_connection))
            self.limit(_OWN_STATEMENTS_TIMEOUT_S, DatabaseUnavailableError(_SILENT))

    def detach(self) -> None:
        with self._lock:
            if self._socket is not None:
                socket.close(self._socket)
            self._socket = None
            self.label = None
            self.limit(None)

    def limit(self, timeout_s: float | None, error: CheckbackError | None = None) -> None:
        with self._lock:
            self._deadline = time.monotonic() + (timeout_s or math.inf)
            self._timeout_error = error

    def abort_if_overdue(self) -> None:
        with self._lock:
            if self._timeout_error and time.monotonic() > self._deadline:
                self.abort(self._timeout_error)

    def abort(self, cause: CheckbackError) -> None:
        with self._lock:
            self.abort_cause = cause
            descriptor = self._socket
            self._socket = None
            self.detach()
        if descriptor is not None:
            with suppress(OSError), socket.socket(fileno=descriptor) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)


current_watch = ContextVar[Watch | None]("checkback_watch", default=None)


async def supervise(
    start: Callable[[], Future[Any]], look_up: Callable[[str], Future[None]] | None = None
) -> BaseException | None:
    """Waits for a call of the inbox, and returns its error. Raising a handler's SystemExit would stop the consumer.

    `start` must pass the current context on. `look_up` fails unless the session with that label runs a statement.
    """
    watch = Watch()
    current_watch.set(watch)
    result = asyncio.wrap_future(start())
    lookups = None
    while not (await asyncio.wait([result], timeout=_TICK_S))[0]:
        watch.abort_if_overdue()
        if look_up and not lookups:
            lookups = asyncio.create_task(_look_up_until(result, watch, look_up))
    if lookups:
        await lookups
    return asyncio.CancelledError() if result.cancelled() else result.exception()


async def _look_up_until(result: asyncio.Future[Any], watch: Watch, look_up: Callable[[str], Future[None]]) -> None:
    misses = 0
    while not (await asyncio.wait([result], timeout=_LOOKUP_INTERVAL_S))[0]:
        label = watch.label
        is_miss = label and watch.is_waiting() and await supervise(partial(look_up, label))
        misses = misses + 1 if is_miss and watch.label == label and watch.is_waiting() else 0
        if misses == _MAX_MISSES:
            watch.abort(DatabaseUnavailableError(_SILENT))


def _file_descriptor(connection: Any) -> Any:
    if hasattr(connection, "_transport"):  # asyncpg
        return connection._transport.get_extra_info("socket").fileno()
    return getattr(connection, "_sock", connection).fileno()  # PyMySQL has `_sock`.
