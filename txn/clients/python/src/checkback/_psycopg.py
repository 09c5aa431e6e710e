"""Runs the contract's statements on a synchronous or asynchronous connection of psycopg 3."""

from collections.abc import Generator
from typing import Any
from weakref import ref

import psycopg
from psycopg.pq import PipelineStatus, TransactionStatus
from psycopg.rows import tuple_row

from ._coroutines import resolve
from ._errors import UNFINISHED_PUBLISH, CheckbackError, NoTransactionError, SetupError, UncommittedMessages
from ._sql import Dialect, Parameters, Transaction, to_pyformat

_Steps = Generator[Any, Any, Any]


class PsycopgTransaction(Transaction):
    def __init__(self, connection: Any) -> None:
        self.is_async = isinstance(connection, psycopg.AsyncConnection)
        self._connection = connection
        if not hasattr(connection, "_checkback_guard"):
            # Tracing libraries wrap the connection in a proxy. The guard must patch the real connection.
            connection._checkback_guard = _Guard(getattr(connection, "__wrapped__", connection))
        self._guard: _Guard = connection._checkback_guard

    async def join(self) -> Dialect:
        if self._connection.pgconn.pipeline_status != PipelineStatus.OFF:
            raise SetupError("the marker must be written before the send: publish outside of `pipeline()`")
        if self._commits_each_statement():
            block = "async with" if self.is_async else "with"
            raise NoTransactionError(
                "the connection is in autocommit mode: "
                f"put your statements and the publish in one `{block} connection.transaction():`"
            )
        return "postgres"

    async def write(self, statement: str, parameters: Parameters) -> bool:
        cursor = await self._execute(statement, parameters)
        return bool(cursor.rowcount == 1)

    async def select(self, statement: str, parameters: Parameters) -> Any:
        cursor = await self._execute(statement, parameters)
        return await resolve(cursor.fetchone())

    def prevent_commit(self) -> None:
        # A failing statement is not enough: a rollback to a savepoint would make the transaction usable again.
        # `close()` is not enough either: with psycopg_pool's `close_returns`, the connection stays usable.
        if not self._commits_each_statement():
            self._guard.uncommitted_messages.clear()
            self._connection.pgconn.finish()

    def unfinished_publishes(self) -> set[object]:
        if not _can_follow_commits():
            self.prevent_commit()
            raise SetupError(f"AsyncPublisher does not support psycopg {psycopg.__version__}: use 3.2 or 3.3")
        return self._guard.unfinished_publishes

    def expect_commit(self, message_name: str) -> None:
        if _can_follow_commits() and not self._connection.closed:
            self._guard.uncommitted_messages.append(message_name)

    async def driver_connection(self) -> Any:
        return self._connection

    def is_waiting(self) -> bool:
        # The status is also ACTIVE while the handler works on a row of `stream()` or `copy()`.
        return bool(self._guard.is_waiting and self._connection.pgconn.transaction_status == TransactionStatus.ACTIVE)

    def _commits_each_statement(self) -> bool:
        # Without autocommit, the first statement begins the transaction.
        return bool(
            self._connection.autocommit
            and self._connection.pgconn.transaction_status == TransactionStatus.IDLE
            and self._connection.pgconn.pipeline_status == PipelineStatus.OFF
        )

    async def _execute(self, statement: str, parameters: Parameters) -> Any:
        # The connection's own cursor and row factories may use other placeholders and row types.
        cursor_type: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        cursor = cursor_type(self._connection, row_factory=tuple_row)
        return await resolve(cursor.execute(to_pyformat(statement), parameters))


def _can_follow_commits() -> bool:
    """Checks that this release of psycopg still calls the private methods that the guard wraps."""
    commits = [getattr(owner, "_commit_gen", None) for owner in (psycopg.Connection, psycopg.Transaction)]
    return all(commit and "_exec_command" in commit.__code__.co_names for commit in commits)


class _Guard:
    """Wraps the connection's methods of the same names, because psycopg has no hooks."""

    def __init__(self, connection: Any) -> None:
        self.unfinished_publishes: set[object] = set()
        self.uncommitted_messages = UncommittedMessages()
        self.is_waiting = False
        self._connection: Any = ref(connection)
        for name in ("_exec_command", "_commit_gen", "_rollback_gen", "wait", "close"):
            setattr(connection, name, getattr(self, name))

    def _exec_command(self, command: Any, *arguments: object, **options: object) -> _Steps:
        self._before(command.as_bytes(self._connection()) if hasattr(command, "as_bytes") else command)
        return (yield from self._call("_exec_command", command, *arguments, **options))

    # On an idle connection, psycopg's commit and rollback send no command. They are wrapped too, or the connection's
    # next user would inherit the unfinished publish.
    def _commit_gen(self) -> _Steps:
        self._before(b"COMMIT")
        yield from self._call("_commit_gen")

    def _rollback_gen(self) -> _Steps:
        self._before(b"ROLLBACK")
        if not self._connection().closed:
            yield from self._call("_rollback_gen")

    def wait(self, steps: _Steps, *arguments: object, **options: object) -> Any:
        def track() -> _Steps:
            self.is_waiting = True
            try:
                return (yield from steps)
            finally:
                self.is_waiting = False

        return self._call("wait", track(), *arguments, **options)

    def close(self) -> Any:
        self.uncommitted_messages.log()
        return self._connection() and self._call("close")

    def _before(self, command: bytes | str) -> None:
        if isinstance(command, str):
            return
        # Under `gather` or `shield`, a publish could write its marker after the rollback.
        if command.startswith(b"ROLLBACK TO") and self.unfinished_publishes:
            self.unfinished_publishes.add("failed")
        if command in (b"COMMIT", b"ROLLBACK") or command.startswith(b"PREPARE TRANSACTION"):
            self.uncommitted_messages.clear()
            if self.unfinished_publishes:
                self.unfinished_publishes.clear()
                self._connection().pgconn.finish()
                if command != b"ROLLBACK":
                    raise CheckbackError(UNFINISHED_PUBLISH)

    def _call(self, name: str, *arguments: object, **options: object) -> Any:
        connection = self._connection()
        return getattr(type(connection), name)(connection, *arguments, **options)
