"""The inbox's algorithm in one database: check, commit and confirm. See docs/reference/sql-contract.md."""

import asyncio
import math
import random
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from inspect import isawaitable
from typing import Any, NamedTuple

from . import _sql
from ._connection import current_transaction, transaction_block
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
_ENDED_EARLY = "the transaction has ended early (a handler must not commit, roll back or swallow an SQL error)"
_NOT_DURABLE = (
    "a power cut or a failover could lose commits: see docs/reference/guarantees.md. To accept PostgreSQL's fsync=off, "
    "as on Neon or in tests, run `UPDATE checkback_schema SET allow_fsync_off = true` after migration 2"
)
_NO_STANDBY = (
    "no synchronous standby has confirmed the commit: start the standby, "
    "and on PostgreSQL grant pg_read_all_stats to this role"
)


class DuplicateInBatchError(CheckbackError):
    """No portable statement says which rows an insert has skipped, so the batch must be split."""


@dataclass(eq=False)
class Call:
    """One call of a `Database`. A consumer abandons it once it has expired, and then it does not commit."""

    expires_at: float = field(default_factory=lambda: time.monotonic() + _STEP_TIMEOUT_S)
    is_inserting: bool = False
    has_run_handler: bool = False
    # The connection is lost or the commit is in doubt, so a failure need not be the handler's own.
    may_be_outage: bool = False
    is_abandoned: bool = False
    has_ended: bool = False


class Commit(NamedTuple):
    """An unconfirmed commit. `epoch` is that of the server before it, or None without synchronous standbys."""

    is_new: bool
    epoch: int | None


class _Status(NamedTuple):
    epoch: int | None = None
    written: int = 0
    replicated: int = 0


@dataclass
class _Transaction:
    connection: Any
    sql: _sql.Transaction
    dialect: _sql.Dialect
    schema: str

    async def write(self, name: Statement, *rows: Parameters) -> int:
        return await self.sql.write(*self._bind(name, rows))

    async def select(self, name: Statement, *rows: Parameters) -> Sequence[Sequence[Any]]:
        return await self.sql.select(*self._bind(name, rows))

    async def status(self) -> _Status:
        """Fails unless the server is a primary whose synchronous standbys are connected."""
        rows = await self.select("status") if self.dialect != "sqlite" else []
        if not rows:
            return _Status()
        is_primary, epoch, written, replicated = rows[0]
        if not is_primary or replicated is None:
            raise DatabaseUnavailableError(_NO_STANDBY if is_primary else "the server is read-only")
        return _Status(epoch, written, replicated)

    def _bind(self, name: Statement, rows: Sequence[Parameters]) -> tuple[str, Parameters]:
        statement = inbox_statements(self.dialect)[name]
        # Django's `deliver` runs no check, and uses the tables of its session.
        prefix = f"{self.schema}." if self.schema else ""
        if "{" not in statement:
            return statement.replace("$schema.", prefix), rows[0] if rows and "$" in statement else {}
        parameters = {f"{key}_{index}": value for index, row in enumerate(rows) for key, value in row.items()}
        # A parameter outside the braces has the value of the first row.
        return _sql.repeat(statement, len(rows)).replace("$schema.", prefix), {**rows[0], **parameters}


@dataclass(eq=False)
class Database:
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
            schema = await self._find_schema(call)
            # Another worker may have been faster, and its handler may have changed this session.
            self._schema = self._schema or schema
        async with self._transaction(call) as transaction:
            # This matches no row, but needs the table and a writable server.
            await transaction.write("retain", {"row_key": b"", "born_ms": 0})
            if not await transaction.select("durable"):
                raise SetupError(_NOT_DURABLE)
            self._epoch = (await transaction.status()).epoch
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
        async with self._transaction(call) as transaction:
            timeout = {"timeout_ms": math.ceil(self.timeout_s * 1000)}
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

    async def confirm(self, call: Call, rows: Sequence[Parameters], epochs: set[int | None]) -> set[bytes]:
        """Returns the keys of those rows that no failover can lose. A commit may report success after a rollback."""
        async with self._transaction(call) as transaction:
            if transaction.dialect == "postgres":
                await transaction.write("prefer_index")
            keys = {bytes(key) for (key,) in await transaction.select("select", *rows)}
            status = await transaction.status()
            target = status.written
            for pause_s in _STANDBY_PAUSES_S:
                if epochs != {status.epoch}:
                    raise DatabaseUnavailableError("the primary or its standbys have changed since the commit")
                if status.replicated >= target:
                    return keys
                await self._sleep(pause_s)
                status = await transaction.status()
            raise DatabaseUnavailableError(_NO_STANDBY)

    async def _find_schema(self, call: Call) -> str:
        """Returns the quoted schema that all statements name, whatever a handler sets on its session."""
        async with self._transaction(call) as transaction:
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
            await transaction.write("guard")
        if call.is_abandoned:
            raise DatabaseUnavailableError("the database has responded too late")
        allow_commit = await transaction.sql.forbid_commit()
        try:
            await self._call_in_time(call, handler, transaction.connection)
        finally:
            allow_commit()
        call.may_be_outage = True
        try:
            released = await transaction.write("release", *rows)
        except Exception as error:
            raise CheckbackError(f"{_ENDED_EARLY}: {error}") from error
        if transaction.dialect != "postgres" and released != len(rows):
            raise CheckbackError(_ENDED_EARLY)

    async def _call_in_time(self, call: Call, handler: Callable[[Any], object], connection: Any) -> None:
        deadline = time.monotonic() + self.timeout_s
        call.expires_at = deadline + _STEP_TIMEOUT_S
        call.has_run_handler = True
        try:
            result = handler(connection)
            # If only one of inbox and handler is asynchronous, the inbox row could commit without the handler's writes.
            if isawaitable(result) != self.is_async:
                raise TypeError("use an `async def` handler with the Async classes, and a plain function otherwise")
            if isawaitable(result):
                await asyncio.wait_for(result, self.timeout_s)
        finally:
            if time.monotonic() >= deadline:
                raise HandlerTimeoutError(f"the handler has exceeded its timeout of {self.timeout_s} s (timeout_s)")

    @asynccontextmanager
    async def _transaction(self, call: Call) -> AsyncIterator[_Transaction]:
        failure = None
        try:
            async with AsyncExitStack() as stack:
                connection = await self._enter(stack, self.begin())
                sql = current_transaction(connection, self.is_async)
                await self._enter(stack, transaction_block(connection))
                try:
                    yield _Transaction(connection, sql, await sql.join(), self._schema)
                except Exception as error:
                    failure = error
                    is_read_only = _sql.has_code(error, _sql.READ_ONLY)
                    # After a switchover, only a new connection reaches the new primary.
                    if (is_read_only or isinstance(error, DatabaseUnavailableError)) and not call.has_run_handler:
                        await sql.discard_connections()
                    if call.has_run_handler and not isinstance(error, HandlerTimeoutError):
                        call.may_be_outage = is_read_only or not await _is_connected(sql)
                    raise
        except Exception as error:
            if error is not failure and not isinstance(failure, HandlerTimeoutError):
                # The commit or the rollback has failed.
                call.may_be_outage = not _sql.has_code(error, _sql.REJECTED_DATA)
            # If the rollback fails too, its error would hide the cause.
            failure = failure or error
        else:
            return
        if not isinstance(failure, DuplicateInBatchError | TooOldError):
            self.forget_check()
        if call.has_run_handler or isinstance(failure, CheckbackError):
            raise failure
        raise _explain(failure) from failure

    async def _enter(self, stack: AsyncExitStack, block: Any) -> Any:
        if self.is_async and isinstance(block, AbstractAsyncContextManager):
            return await stack.enter_async_context(block)
        if not self.is_async and isinstance(block, AbstractContextManager):
            return stack.enter_context(block)
        raise TypeError("`begin` must return a context manager: for `with` in Inbox, for `async with` in AsyncInbox")

    async def _sleep(self, duration_s: float) -> None:
        if self.is_async:
            await asyncio.sleep(duration_s)
        else:
            time.sleep(duration_s)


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
    by_age: list[Any] = list(rows)
    for oldest in sorted(by_age, key=lambda row: row["born_ms"] or 0):
        is_old = oldest["now_ms"] - oldest["born_ms"] > _RECENT_MS
        if not is_old or not (found := await transaction.select("horizon", oldest)):
            return
        # 0 stands for an exemption, which says nothing about the next row.
        if horizon := found[0][0]:
            raise TooOldError(
                f"the message is older than the inbox's horizon (born_ms {oldest['born_ms']}, horizon_ms {horizon}), "
                "so it may have had its effect: to handle it anyway, set allow_until_ms in checkback_inbox_horizon "
                f"for subscription_id {oldest['subscription_id']}"
            )
