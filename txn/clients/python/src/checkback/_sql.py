"""The statements of docs/reference/sql-contract.md, and what they need from a database library."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import lru_cache
from importlib.resources import files
from typing import Any, Literal, Protocol

from ._errors import SetupError

Dialect = Literal["postgres", "mysql", "sqlite"]
Isolation = Literal["read committed", "repeatable read", "serializable"]
Parameters = Mapping[str, bytes | str | int | None]

# The keys are the names of SQLAlchemy's dialects and of Django's vendors.
DIALECTS: Mapping[str, Dialect] = {"postgresql": "postgres", "mysql": "mysql", "mariadb": "mysql", "sqlite": "sqlite"}


class Transaction(Protocol):
    """The transaction of the caller's connection. Statements name their parameters as `:name`."""

    is_async: bool

    async def join(self) -> Dialect:
        """Fails if a statement would commit by itself, or if the database is not supported."""

    async def write(self, statement: str, parameters: Parameters) -> bool:
        """Returns whether the statement inserted or updated one row."""

    async def select_all(self, statement: str, parameters: Parameters) -> Sequence[Sequence[Any]]: ...

    async def select(self, statement: str, parameters: Parameters) -> Sequence[Any] | None:
        """Returns the first row."""
        rows = await self.select_all(statement, parameters)
        return rows[0] if rows else None

    async def flush(self) -> None:
        """Sends the updates that an ORM has deferred."""
        return None

    async def discard_connections(self) -> None:
        """Closes an inbox's connection, and the idle ones of its pool if the library can do that."""

    def forbid_commit(self) -> AbstractContextManager[None]:
        """Encloses a handler. The transaction blocks of psycopg and Django reject a commit by themselves."""
        return nullcontext()

    async def driver_connection(self) -> Any:
        """Returns the driver's connection for the watchdog."""

    def is_waiting(self) -> bool:
        """Returns whether a statement or the commit waits for its response. Another thread calls this."""


MIGRATION_ADVICE = "run Checkback's migration (Django's `migrate`, `checkback.alembic.upgrade` or `txn-relay schema`)"

# Without the comment, Pgpool-II may send a query to a standby that lags.
_SELECT = "/*NO LOAD BALANCE*/ SELECT"

_OUTBOX_COLUMNS = "producer_group, topic, body, tag, message_keys, properties, delay_ms, order_key"
_OUTBOX_VALUES = ":group, :topic, :body, :tag, :keys, :properties, :delay_ms, :order_key"
INSERT_OUTBOX = f"INSERT INTO checkback_outbox ({_OUTBOX_COLUMNS}) VALUES ({_OUTBOX_VALUES})"
SELECT_OUTBOX = f"SELECT {_OUTBOX_COLUMNS} FROM checkback_outbox ORDER BY seq"

# MariaDB would reject a statement on a row that has changed since the transaction's snapshot. MySQL skips the comment.
LOCK_MYSQL_ORDER_KEY = """/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
    INSERT INTO checkback_outbox_key (producer_group, topic, order_key) VALUES (:group, :topic, :order_key)
    ON DUPLICATE KEY UPDATE version = version + 1"""
INSERT_MYSQL_ORDERED_OUTBOX = f"""INSERT INTO checkback_outbox ({_OUTBOX_COLUMNS}, key_version)
    VALUES ({_OUTBOX_VALUES},
    (SELECT version FROM checkback_outbox_key k LEFT JOIN checkback_direct_topic d USING (producer_group, topic)
    WHERE k.producer_group = :group AND k.topic = :topic AND k.order_key = :order_key AND d.topic IS NULL))"""

_DURABLE = """current_setting('fsync') = 'on' AND set_config('synchronous_commit',
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'"""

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
    if name not in DIALECTS:
        raise SetupError(f"the database {name} is not supported: use PostgreSQL, MySQL, MariaDB or SQLite")
    return DIALECTS[name]


def migration(dialect: Dialect, version: int) -> list[str]:
    """Returns the statements of one migration."""
    file = files("checkback") / "sql" / dialect / f"{version:04}_checkback.sql"
    if not file.is_file():
        raise SetupError(f"this release of checkback has no migration {version}: check the number, or upgrade")
    script = "\n".join(line for line in file.read_text("utf-8").splitlines() if not line.lstrip().startswith("--"))
    # The semicolons inside a function or a trigger never end a line.
    return [statement.strip() for statement in re.split(r"(?m);$", script) if statement.strip()]


@lru_cache
def to_pyformat(statement: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement)
