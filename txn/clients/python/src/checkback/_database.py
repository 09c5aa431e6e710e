"""The inbox's algorithm in one database: check, commit and confirm. See docs/reference/sql-contract.md."""

import asyncio
import math
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from inspect import isawaitable
from operator import itemgetter
from typing import Any, ClassVar, NamedTuple

from . import _sql
from ._binding import bind
from ._connection import current_transaction
from ._coroutines import T
from ._deadline import Deadline
from ._errors import CheckbackError, DatabaseUnavailableError, HandlerTimeoutError, SetupError, TooOldError
from ._sql import Parameters
from ._statements import Statement, inbox_statements

# The time for the inbox's own statements before a handler, and for those after it.
_STEP_TIMEOUT_S = 10
_CHECK_INTERVAL_S = 10
# Cleanup cannot have deleted the inbox row of a message that is younger than this, so the horizon is not queried.
_RECENT_MS = 3_600_000
# A deadlock or a serialization failure is no fault of the message. Random pauses separate the rivals.
_CONFLICT_PAUSES_S = [min(0.005 * 2**retry, 0.5) for retry in range(20)]
# A connected standby has about five seconds to catch up.
_STANDBY_PAUSES_S = [min(0.001 * 2**poll, 0.2) for poll in range(32)]
_MAX_SELECTED_KEYS = 256
NOT_COMMITTED = "the transaction did not commit: it was marked for a rollback, or a handler committed only a part of it"
_ENDED_EARLY = "the transaction has ended early (a handler must not commit, roll back or swallow an SQL error)"
_NO_CONTEXT_MANAGER = "`begin` must return a context manager: for `with` in Inbox, for `async with` in AsyncInbox"
_NOT_DURABLE = (
    "a power cut or a failover could lose commits: see docs/reference/limits.md#what-a-database-must-provide. "
    "To accept PostgreSQL's fsync=off, as on Neon or in tests, "
    "run `UPDATE checkback_schema SET allow_fsync_off = true` after migration 2"
)
_NO_STANDBY = (
    "no synchronous standby has confirmed the commit: start the standby, "
    "and on PostgreSQL grant pg_read_all_stats to this role"
)


class DuplicateInBatchError(CheckbackError):
    """No portable statement says which rows an insert has skipped, so the batch must be split."""


class _SwallowedError(Exception):
    """The transaction's context manager has suppressed an error, as psycopg's does with `Rollback`."""


class Call:
    """One call of a `Database`. A consumer abandons it once it has expired, and then it does not commit."""

    def __init__(self) -> None:
        self.began_at = time.monotonic()
        self.expires_at = self.began_at + _STEP_TIMEOUT_S
        self.is_inserting = False
        self.has_run_handler = False
        # The connection is lost or the commit is in doubt, so a failure need not be the handler's own.
        self.may_be_outage = False
        self.is_abandoned = False
        self.has_ended = False


class Commit(NamedTuple):
    """An unconfirmed commit. `epoch` is that of the server before it, or None without synchronous standbys."""

    is_new: bool
    epoch: int | None


class _Status(NamedTuple):
    epoch: int | None = None
    written: int = 0
    replicated: int = 0


@dataclass(slots=True)
class _Transaction:
    connection: Any
    sql: _sql.Transaction
    dialect: _sql.Dialect
    schema: str

    def write(self, name: Statement, *rows: Parameters) -> Awaitable[int]:
        return self.sql.write(*bind(self.dialect, self.schema, name, rows))

    def select(self, name: Statement, *rows: Parameters) -> Awaitable[Sequence[Sequence[Any]]]:
        return self.sql.select(*bind(self.dialect, self.schema, name, rows))

    def execute(self, name: Statement) -> Awaitable[None]:
        return self.sql.execute(inbox_statements(self.dialect)[name])

    async def status(self) -> _Status:
        """Fails unless the server is a primary whose synchronous standbys are connected."""
        rows = await self.select("status") if self.dialect != "sqlite" else []
        if not rows:
            return _Status()
        is_primary, epoch, written, replicated = rows[0]
        if not is_primary or replicated is None:
            raise DatabaseUnavailableError(_NO_STANDBY if is_primary else "the server is read-only")
        return _Status(epoch, written, replicated)


@dataclass(eq=False)
class Database:
    needs_confirmation: ClassVar[bool] = True

    begin: Callable[[], Any]
    isolation: _sql.Isolation | None
    timeout_s: float
    is_async: bool
    _schema: str = ""
    _epoch: int | None = None
    _checked_at: float = -math.inf

    def forget_check(self) -> None:
        self._checked_at = -math.inf

    async def check(self, call: Call) -> None:
        """Fails unless a commit would be durable, on a primary, and confirmed by its standbys."""
        if not self._schema:
            schema = await self._transact(call, _find_schema)
            # Another worker may have been faster, and its handler may have changed this session.
            self._schema = self._schema or schema
        self._epoch = (await self._transact(call, _check)).epoch
        self._checked_at = time.monotonic()

    async def commit(self, call: Call, rows: Sequence[Parameters], handler: Callable[[Any], object]) -> Commit:
        """Inserts the rows and runs the handler in one transaction. Nothing may be acknowledged before `confirm`."""
        if time.monotonic() - self._checked_at > _CHECK_INTERVAL_S:
            await self.check(call)
        epoch = self._epoch
        for pause_s in _CONFLICT_PAUSES_S:
            try:
                return Commit(await self.commit_once(call, rows, handler), epoch)
            except Exception as error:
                if not _sql.is_conflict(error) or call.is_abandoned:
                    raise
            await self._sleep(random.uniform(0, pause_s))
        return Commit(await self.commit_once(call, rows, handler), epoch)

    async def commit_once(self, call: Call, rows: Sequence[Parameters], handler: Callable[[Any], object]) -> bool:
        """Returns False for a duplicate."""
        call.has_run_handler = False
        call.may_be_outage = False
        call.expires_at = time.monotonic() + _STEP_TIMEOUT_S
        return await self._transact(call, lambda transaction: self._insert_and_handle(call, transaction, rows, handler))

    async def confirm(self, call: Call, rows: Sequence[Parameters], epochs: set[int | None]) -> set[bytes]:
        """Returns the keys of those rows that no failover can lose. A commit may report success after a rollback."""

        async def select_and_wait(transaction: _Transaction) -> set[bytes]:
            keys = await _select_keys(transaction, rows)
            await self._wait_for_standbys(transaction, epochs)
            return keys

        return await self._transact(call, select_and_wait)

    async def _wait_for_standbys(self, transaction: _Transaction, epochs: set[int | None]) -> None:
        status = await transaction.status()
        target = status.written
        for pause_s in _STANDBY_PAUSES_S:
            if epochs != {status.epoch}:
                raise DatabaseUnavailableError("the primary or its standbys have changed since the commit")
            if status.replicated >= target:
                return
            await self._sleep(pause_s)
            status = await transaction.status()
        raise DatabaseUnavailableError(_NO_STANDBY)

    async def _insert_and_handle(
        self, call: Call, transaction: _Transaction, rows: Sequence[Parameters], handler: Callable[[Any], object]
    ) -> bool:
        timeout = {"timeout_ms": math.ceil(self.timeout_s * 1000)}
        if self.isolation or transaction.dialect == "mysql":
            await self._begin(transaction, timeout)
        call.is_inserting = True
        inserted = await transaction.write("insert", {**rows[0], **timeout}, *rows[1:])
        call.is_inserting = False
        if inserted < 0:
            raise SetupError("the connection reports no row counts: the inbox cannot run in a pipeline")
        if inserted == len(rows):
            await _require_remembered(transaction, rows)
            await self._run_handler(call, transaction, rows, handler)
        elif len(rows) == 1:
            await transaction.write("retain", *rows)
        else:
            raise DuplicateInBatchError("the batch has a duplicate")
        return inserted > 0

    async def _begin(self, transaction: _Transaction, timeout: Parameters) -> None:
        # SET TRANSACTION must be the first statement on PostgreSQL, and directly precede the first write on MySQL.
        if transaction.dialect == "mysql":
            await transaction.sql.run_after_end(inbox_statements("mysql")["end"])
            await transaction.write("begin", timeout)
        if self.isolation and transaction.dialect != "sqlite":
            await transaction.sql.write(f"SET TRANSACTION ISOLATION LEVEL {self.isolation}", {})

    async def _run_handler(
        self, call: Call, transaction: _Transaction, rows: Sequence[Parameters], handler: Callable[[Any], object]
    ) -> None:
        if transaction.dialect == "postgres":
            await transaction.execute("guard")
        if call.is_abandoned:
            raise DatabaseUnavailableError("the database has responded too late")
        allow_commit = await transaction.sql.forbid_commit()
        try:
            await self._call_in_time(call, handler, transaction.connection)
        finally:
            allow_commit()
        call.may_be_outage = True
        try:
            if transaction.dialect == "postgres":
                return await transaction.execute("release")
            released = await transaction.write("release", *rows)
        except Exception as error:
            raise CheckbackError(f"{_ENDED_EARLY}: {error}") from error
        if released != len(rows):
            raise CheckbackError(_ENDED_EARLY)

    async def _call_in_time(self, call: Call, handler: Callable[[Any], object], connection: Any) -> None:
        deadline = time.monotonic() + self.timeout_s
        call.expires_at = deadline + _STEP_TIMEOUT_S
        call.has_run_handler = True
        try:
            result: Any = handler(connection)
            # If only one of inbox and handler is asynchronous, the inbox row could commit without the handler's writes.
            if (result is not None and isawaitable(result)) != self.is_async:
                raise TypeError("use an `async def` handler with the Async classes, and a plain function otherwise")
            if self.is_async:
                with Deadline(deadline - time.monotonic()):
                    await result
        finally:
            if time.monotonic() >= deadline:
                raise HandlerTimeoutError(f"the handler has exceeded its timeout of {self.timeout_s} s (timeout_s)")

    async def _transact(self, call: Call, body: Callable[[_Transaction], Awaitable[T]]) -> T:
        failure: Exception | None = None

        async def run_body(connection: Any, sql: _sql.Transaction) -> T:
            nonlocal failure
            try:
                return await body(_Transaction(connection, sql, await sql.join(), self._schema))
            except Exception as error:
                failure = error
                await _inspect_failure(call, sql, error)
                raise

        try:
            return await self._in_block(run_body)
        except _SwallowedError:
            raise CheckbackError(NOT_COMMITTED) from failure
        except Exception as error:
            if error is not failure and not isinstance(failure, HandlerTimeoutError):
                # The commit or the rollback has failed.
                call.may_be_outage = not _sql.has_code(error, _sql.REJECTED_DATA)
            # If the rollback fails too, its error would hide the cause.
            failure = failure or error
        if not isinstance(failure, DuplicateInBatchError | TooOldError):
            self.forget_check()
        if call.has_run_handler or isinstance(failure, CheckbackError):
            raise failure
        raise _explain(failure) from failure

    async def _in_block(self, body: Callable[[Any, _sql.Transaction], Awaitable[T]]) -> T:
        block = self.begin()
        if self.is_async and isinstance(block, AbstractAsyncContextManager):
            async with block as connection:
                sql = current_transaction(connection, is_async=True)
                async with sql.block():
                    return await body(connection, sql)
        elif not self.is_async and isinstance(block, AbstractContextManager):
            with block as connection:
                sql = current_transaction(connection, is_async=False)
                with sql.block():
                    return await body(connection, sql)
        else:
            raise TypeError(_NO_CONTEXT_MANAGER)
        raise _SwallowedError

    async def _sleep(self, duration_s: float) -> None:
        if self.is_async:
            await asyncio.sleep(duration_s)
        else:
            time.sleep(duration_s)


async def _find_schema(transaction: _Transaction) -> str:
    """Returns the quoted schema that all statements name, whatever a handler sets on its session."""
    if transaction.dialect == "sqlite":
        return "main"
    if transaction.dialect == "postgres":
        if only := await transaction.select("only_schema"):
            return str(only[0][0])
        await transaction.write("default_role")
        await transaction.write("default_path")
    if not (found := await transaction.select("schema")):
        raise SetupError(
            f"checkback_inbox is missing: {_sql.MIGRATION_ADVICE}. If several schemas have it, "
            "set the search_path in the connection's options or on its role"
        )
    return str(found[0][0])


async def _check(transaction: _Transaction) -> _Status:
    # This matches no row, but needs the table and a writable server.
    await transaction.write("retain", {"row_key": b"", "born_ms": 0})
    if not await transaction.select("durable"):
        raise SetupError(_NOT_DURABLE)
    return await transaction.status()


async def _select_keys(transaction: _Transaction, rows: Sequence[Parameters]) -> set[bytes]:
    if transaction.dialect == "postgres":
        await transaction.write("prefer_index")
    keys: set[bytes] = set()
    for start in range(0, len(rows), _MAX_SELECTED_KEYS):
        part = rows[start : start + _MAX_SELECTED_KEYS]
        # The number of keys is a power of two, so that a driver prepares only a few statements.
        padding = [part[0]] * ((1 << (len(part) - 1).bit_length()) - len(part))
        keys.update(bytes(key) for (key,) in await transaction.select("select", *part, *padding))
    return keys


async def _inspect_failure(call: Call, sql: _sql.Transaction, error: Exception) -> None:
    """Call it before the rollback."""
    is_read_only = _sql.has_code(error, _sql.READ_ONLY)
    # After a switchover, only a new connection reaches the new primary.
    if (is_read_only or isinstance(error, DatabaseUnavailableError)) and not call.has_run_handler:
        await sql.discard_connections()
    if call.has_run_handler and not isinstance(error, HandlerTimeoutError):
        call.may_be_outage = is_read_only or not await _is_connected(sql)


async def _is_connected(sql: _sql.Transaction) -> bool:
    """The rollback cannot tell, because psycopg and Django swallow its error."""
    try:
        await sql.ping()
    except Exception as error:
        return _sql.has_code(error, _sql.FAILED_TRANSACTION)
    return True


def _explain(error: Exception) -> CheckbackError:
    """Describes the failure of one of the inbox's own statements."""
    if _sql.has_code(error, _sql.MISSING_TABLE):
        return SetupError(f"checkback_inbox is missing: {_sql.MIGRATION_ADVICE}")
    if _sql.has_code(error, _sql.TRANSACTION_IN_PROGRESS):
        return SetupError(
            "the inbox cannot set `isolation`, because a statement has run before it, for example in an `after_begin` "
            "hook: set the isolation level on the engine or connection instead"
        )
    if _sql.is_setup_error(error):
        return SetupError(f"the inbox cannot use this connection: {error!r}")
    return DatabaseUnavailableError(f"the database is unavailable: {error}")


async def _require_remembered(transaction: _Transaction, rows: Sequence[Parameters]) -> None:
    """Call it after the insert. Cleanup raises the horizon before it deletes, so the check then misses no deletion."""
    aged: Sequence[Any] = rows
    old = [row for row in aged if row["now_ms"] - row["born_ms"] > _RECENT_MS]
    old.sort(key=itemgetter("born_ms"))
    for oldest in old:
        if not (found := await transaction.select("horizon", oldest)):
            return
        # 0 stands for an exemption, which says nothing about the next row.
        if horizon := found[0][0]:
            raise TooOldError(
                f"the message is older than the inbox's horizon (born_ms {oldest['born_ms']}, horizon_ms {horizon}), "
                "so it may have had its effect: to handle it anyway, set allow_until_ms in checkback_inbox_horizon "
                f"for subscription_id {oldest['subscription_id']}"
            )
