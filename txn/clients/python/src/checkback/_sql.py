"""The statements of docs/reference/sql-contract.md, and what they need from a database library."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from importlib.resources import files
from typing import Any, Literal, Protocol

from ._errors import SetupError

Dialect = Literal["postgres", "mysql"]
Isolation = Literal["read committed", "repeatable read", "serializable"]
Parameters = Mapping[str, bytes | str | int | None]


class Transaction(Protocol):
    """The transaction of the caller's connection. Statements name their parameters as `:name`."""

    is_async: bool

    async def join(self) -> Dialect:
        """Fails if a statement would commit by itself, or if the database is not supported."""

    async def write(self, statement: str, parameters: Parameters) -> bool:
        """Returns whether the statement inserted or updated one row."""

    async def select(self, statement: str, parameters: Parameters) -> Sequence[Any] | None:
        """Returns the first row."""

    def prevent_commit(self) -> None:
        """Prevents the commit of earlier and later statements. It needs no event loop.

        ROLLBACK is not enough, because the next statement would begin a new transaction that can commit.
        """

    async def abort(self) -> None:
        """Prevents the commit, and releases the transaction's locks."""
        self.prevent_commit()

    async def discard_connections(self) -> None:
        """Closes the connection, and the idle ones of its pool if the library can do that."""
        await self.abort()

    async def flush(self) -> None:
        """Sends the updates that an ORM has deferred."""
        return None

    def unfinished_publishes(self) -> set[object]:
        """Returns the set to which a publish adds this object to prevent the commit. A rollback clears it."""
        raise AssertionError("only an asynchronous publish can outlive its call")

    def expect_commit(self, message_name: str) -> None:
        """Logs the message if the library later rolls the transaction back without being asked to."""
        return None

    def forbid_commit(self) -> AbstractContextManager[None]:
        """Encloses a handler. The transaction blocks of psycopg and Django reject a commit by themselves."""
        return nullcontext()

    async def driver_connection(self) -> Any:
        """Returns the driver's connection for the watchdog."""

    def is_waiting(self) -> bool:
        """Returns whether a statement or the commit waits for its response. Another thread calls this."""


MIGRATION_ADVICE = "run Checkback's migration (Django's `migrate`, `checkback.alembic.upgrade` or `txn-checker schema`)"

# Without the comment, Pgpool-II may send a query to a standby that lags.
_SELECT = "/*NO LOAD BALANCE*/ SELECT"

SELECT_DATABASE_ID = f"{_SELECT} id FROM checkback_database"
SELECT_REGISTRATION = f"{_SELECT} d.id FROM checkback_database d, checkback_cleaned c WHERE c.producer_group = :group"

_DURABLE = """current_setting('fsync') = 'on' AND set_config('synchronous_commit',
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'"""

_MARKER = "checkback_marker (tx_id, producer_group, topic, state, mode, created_ms, message_keys)"
_MARKER_ROW = "SELECT :id, :group, :topic, 1, 0, :created_ms, :keys FROM checkback_database WHERE id = :database"
INSERT_MARKER: Mapping[Dialect, str] = {
    "postgres": f"INSERT INTO {_MARKER} {_MARKER_ROW} AND {_DURABLE}",
    "mysql": f"INSERT INTO {_MARKER} {_MARKER_ROW}",
}
INSERT_RECORDED_MARKER = f"INSERT INTO {_MARKER} VALUES (:id, :group, :topic, 1, 0, :created_ms, :keys)"
SELECT_MARKER = f"{_SELECT} 1 FROM checkback_marker WHERE tx_id = :id AND state = 1"

_INSERT_ORDER = """INSERT INTO checkback_order (producer_group, topic, order_key, updated_hour)
    VALUES (:group, :topic, :key, :hour)"""
_ORDER_KEY = "producer_group = :group AND topic = :topic AND order_key = :key"
# MariaDB would reject a statement on a row that has changed since the transaction's snapshot. MySQL skips the comment.
_LATEST = "/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */"
INSERT_MYSQL_ORDER = f"{_LATEST} {_INSERT_ORDER} ON DUPLICATE KEY UPDATE home = home"
LOCK_ORDER: Mapping[Dialect, str] = {
    "postgres": f"""{_INSERT_ORDER} ON CONFLICT (producer_group, topic, order_key)
        DO UPDATE SET home = checkback_order.home RETURNING last_tx_id, home""",
    "mysql": f"{_LATEST} SELECT last_tx_id, home FROM checkback_order WHERE {_ORDER_KEY} FOR UPDATE",
}
_UPDATE_ORDER = f"UPDATE checkback_order SET last_tx_id = :id, home = :home, updated_hour = :hour WHERE {_ORDER_KEY}"
UPDATE_ORDER: Mapping[Dialect, str] = {"postgres": _UPDATE_ORDER, "mysql": f"{_LATEST} {_UPDATE_ORDER}"}

_INBOX = "checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)"
_INBOX_VALUES = ":subscription_id, :created_ms, :born_ms, :row_key"
INSERT_INBOX: Mapping[Dialect, str] = {
    "postgres": f"""INSERT INTO {_INBOX} SELECT {_INBOX_VALUES}, CAST(:message_id AS bytea)
        WHERE {_DURABLE} ON CONFLICT DO NOTHING""",
    # IGNORE would also cut long values, so the inbox checks their lengths first.
    "mysql": f"INSERT IGNORE INTO {_INBOX} VALUES ({_INBOX_VALUES}, :message_id)",
}

SELECT_INBOX = f"{_SELECT} born_ms FROM checkback_inbox WHERE row_key = :row_key"
RAISE_INBOX_BORN = "UPDATE checkback_inbox SET born_ms = :born_ms WHERE row_key = :row_key AND born_ms < :born_ms"

# Returns a row if the message is older than the inbox's horizon, and no operator has allowed such messages.
SELECT_HORIZON = f"""{_SELECT} horizon_ms FROM checkback_inbox_horizon
    WHERE subscription_id = :subscription_id AND horizon_ms > :born_ms AND allow_until_ms <= :created_ms"""

# A label identifies a server session, so that another connection can inspect or kill it. Unlike a bare session id, it
# does not match an unrelated session after a restart or a failover.
_LOCK_NAME = "CONCAT(:prefix, CONNECTION_ID())"
LABEL_SESSION: Mapping[Dialect, str] = {
    "postgres": f"{_SELECT} concat(pg_backend_pid(), ' ', extract(epoch FROM now()))",
    # MySQL stacks repeated GET_LOCK calls, so the lock is taken only if the session does not hold it yet.
    "mysql": f"SELECT {_LOCK_NAME}, COALESCE(IS_USED_LOCK({_LOCK_NAME}), GET_LOCK({_LOCK_NAME}, 0))",
}
# A session between two quick statements counts as running, and so does one whose state is hidden.
SELECT_RUNNING_SESSION: Mapping[Dialect, str] = {
    "postgres": f"""{_SELECT} 1 FROM pg_stat_activity WHERE concat(pid) = split_part(:label, ' ', 1)
        AND (left(state, 4) = 'idle' AND state_change < now() - interval '3 s') IS NOT TRUE""",
    "mysql": """SELECT 1 FROM information_schema.processlist
        WHERE id = IS_USED_LOCK(:label) AND (command <> 'Sleep' OR time < 3)""",
}
END_POSTGRES_SESSION = f"""{_SELECT} pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE concat(pid, ' ', extract(epoch FROM xact_start)) = :label"""
SELECT_MYSQL_SESSION = "SELECT IS_USED_LOCK(:label)"

# Each kind of error has PostgreSQL's SQLSTATEs and MySQL's numbers.
MISSING_TABLE = ("42P01", 1146)
CONFLICT = ("40001", "40P01", 1213, 1020)
READ_ONLY = ("25006", 1290, 1792, 1836)
MYSQL_DEADLOCK = (1213,)
# MySQL 9 cannot read `information_schema.processlist` while a session writes a binary parameter.
MYSQL_UNREADABLE_SESSIONS = (3854,)
# A chain of causes can be a cycle.
_MAX_CAUSES = 10

_PREFIX = re.compile(r"(\s|\(|/\*.*?\*/|--[^\n]*)*", re.DOTALL)
_READ = re.compile(
    r"(SELECT|SHOW|SET|BEGIN|SAVEPOINT|RELEASE|ROLLBACK|WITH(?!.*\b(INSERT|UPDATE|DELETE|MERGE)\b))\b",
    re.DOTALL | re.IGNORECASE,
)


def is_read(statement: str) -> bool:
    return bool(_READ.match(_PREFIX.sub("", statement, count=1)))


def has_code(error: BaseException, codes: tuple[str | int, ...]) -> bool:
    return any(code in codes for code in _codes(error))


def _codes(error: BaseException | None) -> Iterator[object]:
    # Django, SQLAlchemy and handlers wrap the errors of the driver.
    for _ in range(_MAX_CAUSES):
        if error is None:
            return
        yield getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
        # The argument of a KeyError, for example, is no error number.
        if len(error.args) > 1 and isinstance(error.args[0], int):
            yield error.args[0]
        error = error.__cause__


def is_connection_limit(error: Exception) -> bool:
    """Recognises a full pool or server by the text, because errors of connecting have no common code."""
    texts = "QueuePool limit|couldn't get a connection|too many c|connection slots|max_user_connections|max_client_conn"
    return bool(re.search(texts, str(error), re.IGNORECASE))


def dialect_of(name: str) -> Dialect:
    """Translates the name of a SQLAlchemy dialect."""
    if name == "postgresql":
        return "postgres"
    if name in ("mysql", "mariadb"):
        return "mysql"
    raise SetupError(f"the database {name} is not supported: use PostgreSQL, MySQL or MariaDB")


def migration(dialect: Dialect, version: int) -> list[str]:
    """Returns the statements of one migration."""
    file = files("checkback") / "sql" / dialect / f"{version:04}_checkback.sql"
    if not file.is_file():
        raise SetupError(f"this release of checkback has no migration {version}: check the number, or upgrade")
    script = "\n".join(line for line in file.read_text("utf-8").splitlines() if not line.lstrip().startswith("--"))
    # A procedure has a semicolon within a line.
    return [statement.strip() for statement in re.split(r"(?m);$", script) if statement.strip()]


def to_pyformat(statement: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement)
