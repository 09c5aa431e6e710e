"""Runs an inbox's transactions in one database under the watchdog, and cleans up after a silent connection."""

import secrets
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass, field
from typing import Any

from . import _sql
from ._connection import current_transaction, transaction_block
from ._errors import CheckbackError, DatabaseUnavailableError, SetupError
from ._watchdog import Watch, current_watch

_LABEL_PREFIX = f"checkback.{secrets.token_hex(8)}."
# An outage abandons at most one session for each running handler.
_MAX_ABANDONED_SESSIONS = 256
_NO_ROW: _sql.Parameters = {"row_key": b"", "born_ms": 0}


@dataclass
class OpenTransaction:
    connection: Any
    sql: _sql.Transaction
    dialect: _sql.Dialect
    watch: Watch
    label: str | None = None
    has_run_handler: bool = False

    async def read_label(self) -> str | None:
        row = await self.sql.select(_sql.LABEL_SESSION[self.dialect], {"prefix": _LABEL_PREFIX})
        return row[0] if row else None

    @contextmanager
    def running_handler(self, timeout_s: float | None) -> Iterator[None]:
        watch = self.watch
        self.has_run_handler = True
        watch.limit(timeout_s, CheckbackError(f"the handler ran for longer than timeout_s ({timeout_s} s)"))
        watch.is_waiting = self.sql.is_waiting
        watch.label = self.label
        # The watchdog must not attach to other connections that the handler opens.
        token = current_watch.set(None)
        try:
            with self.sql.forbid_commit():
                yield
        finally:
            current_watch.reset(token)
            watch.abort_if_overdue()
            # The commit has no time limit, because it may include an ORM's slow statements.
            watch.limit(None)
        if watch.abort_cause:
            raise watch.abort_cause


@dataclass
class Database:
    begin: Callable[[], Any]
    isolation: _sql.Isolation | None
    timeout_s: float | None
    is_async: bool
    is_shard: bool
    _abandoned_labels: deque[str] = field(default_factory=lambda: deque(maxlen=_MAX_ABANDONED_SESSIONS))

    @asynccontextmanager
    async def transaction(self, *, for_handler: bool = False) -> AsyncIterator[OpenTransaction]:
        watch = current_watch.get() or Watch()
        current = None
        try:
            async with AsyncExitStack() as stack:
                connection = await self._enter(stack, self.begin())
                sql = current_transaction(connection, self.is_async)
                watch.attach(await sql.driver_connection())
                await self._enter(stack, transaction_block(connection))
                current = OpenTransaction(connection, sql, await sql.join(), watch)
                if current.dialect == "sqlite":
                    raise SetupError("the inbox does not support SQLite: use PostgreSQL, MySQL or MariaDB")
                try:
                    if for_handler:
                        await self._prepare(current)
                    yield current
                except Exception as error:
                    # After a switchover, only a new connection reaches the new primary.
                    if not current.has_run_handler and _sql.has_code(error, _sql.READ_ONLY):
                        await sql.discard_connections()
                    raise
        except Exception as error:
            if watch.abort_cause and watch.abort_cause is not error:
                raise watch.abort_cause from error
            raise
        finally:
            watch.detach()
            if watch.abort_cause and current and current.label:
                self._abandoned_labels.append(current.label)

    async def require_writable(self) -> None:
        async with self.transaction() as current:
            await current.sql.write(_sql.RAISE_INBOX_BORN, _NO_ROW)

    async def require_running(self, label: str) -> None:
        """Fails if the session is idle or gone, or if the database is unreachable."""
        try:
            async with self.transaction() as current:
                if not await current.sql.select(_sql.SELECT_RUNNING_SESSION[current.dialect], {"label": label}):
                    raise DatabaseUnavailableError("the handler's session runs no statement")
        except Exception as error:
            # Slow handlers may hold all connections.
            if not _sql.is_connection_limit(error) and not _sql.has_code(error, _sql.MYSQL_UNREADABLE_SESSIONS):
                raise

    async def end_abandoned_sessions(self) -> None:
        """The server may not have noticed the end of a connection, and then its session still locks the inbox row."""
        for label in list(self._abandoned_labels):
            async with self.transaction() as current:
                # This probe raises during an outage, so the label is kept. Once it has passed, a failure to end the
                # session means that the session is gone or that a privilege is missing.
                await current.sql.write(_sql.RAISE_INBOX_BORN, _NO_ROW)
                with suppress(Exception):
                    await _end_session(current, label)
            with suppress(ValueError):  # Another worker has ended it, too.
                self._abandoned_labels.remove(label)

    async def _prepare(self, current: OpenTransaction) -> None:
        # SET TRANSACTION must precede every query on PostgreSQL. On MySQL it must come directly before the first
        # statement that uses a table. So the label is read after it on PostgreSQL, and before it on MySQL.
        if current.dialect == "mysql":
            with suppress(Exception):  # Galera may reject GET_LOCK.
                current.label = await current.read_label()
        if self.isolation:
            await current.sql.write(f"SET TRANSACTION ISOLATION LEVEL {self.isolation}", {})
        if current.dialect == "postgres":
            current.label = await current.read_label()

    async def _enter(self, stack: AsyncExitStack, block: Any) -> Any:
        if self.is_async and isinstance(block, AbstractAsyncContextManager):
            return await stack.enter_async_context(block)
        if not self.is_async and isinstance(block, AbstractContextManager):
            return stack.enter_context(block)
        raise TypeError("`begin` must return a context manager: for `with` in Inbox, for `async with` in AsyncInbox")


async def _end_session(current: OpenTransaction, label: str) -> None:
    if current.dialect == "postgres":
        await current.sql.select(_sql.END_POSTGRES_SESSION, {"label": label})
    elif (row := await current.sql.select(_sql.SELECT_MYSQL_SESSION, {"label": label})) and row[0]:
        await current.sql.write(f"KILL {int(row[0])}", {})
