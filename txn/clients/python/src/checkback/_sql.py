"""The statements of docs/reference/sql-contract.md, and what they need from a database library."""

import re
from collections.abc import Mapping, Sequence
from importlib.resources import files
from typing import Any, Literal, Protocol

from ._errors import SetupError

Dialect = Literal["postgres", "mysql"]
Parameters = Mapping[str, bytes | str | int]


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


MIGRATION_ADVICE = "run Checkback's migration (Django's `migrate`, `checkback.alembic.upgrade` or `txn-checker schema`)"

SELECT_DATABASE_ID = "SELECT d.id FROM checkback_database d, checkback_cleaned c WHERE c.producer_group = :group"

_DURABLE = """current_setting('fsync') = 'on' AND set_config('synchronous_commit',
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'"""

_MARKER = "checkback_marker (tx_id, producer_group, topic, state, mode, created_ms, message_keys)"
_MARKER_ROW = "SELECT :id, :group, :topic, 1, 0, :created_ms, :keys FROM checkback_database WHERE id = :database"
INSERT_MARKER: Mapping[Dialect, str] = {
    "postgres": f"INSERT INTO {_MARKER} {_MARKER_ROW} AND {_DURABLE}",
    "mysql": f"INSERT INTO {_MARKER} {_MARKER_ROW}",
}
INSERT_RECORDED_MARKER = f"INSERT INTO {_MARKER} VALUES (:id, :group, :topic, 1, 0, :created_ms, :keys)"
SELECT_MARKER = "SELECT 1 FROM checkback_marker WHERE tx_id = :id AND state = 1"

_INSERT_ORDER = """INSERT INTO checkback_order (producer_group, topic, order_key, updated_hour)
    VALUES (:group, :topic, :key, :hour)"""
_ORDER_KEY = "producer_group = :group AND topic = :topic AND order_key = :key"
INSERT_MYSQL_ORDER = f"{_INSERT_ORDER} ON DUPLICATE KEY UPDATE home = home"
LOCK_ORDER: Mapping[Dialect, str] = {
    "postgres": f"""{_INSERT_ORDER} ON CONFLICT (producer_group, topic, order_key)
        DO UPDATE SET home = checkback_order.home RETURNING last_tx_id, home""",
    "mysql": f"SELECT last_tx_id, home FROM checkback_order WHERE {_ORDER_KEY} FOR UPDATE",
}
UPDATE_ORDER = f"UPDATE checkback_order SET last_tx_id = :id, home = :home, updated_hour = :hour WHERE {_ORDER_KEY}"

_INBOX = "checkback_inbox (consumer_group, topic, tag, message_key, message_id, fingerprint, born_ms, created_ms)"
_INBOX_VALUES = ":group, :topic, :tag, :key, :id, :fingerprint, :born_ms, :created_ms"
INSERT_INBOX: Mapping[Dialect, str] = {
    "postgres": f"INSERT INTO {_INBOX} SELECT {_INBOX_VALUES} WHERE {_DURABLE} ON CONFLICT DO NOTHING",
    # IGNORE would also cut long values, so the inbox checks their lengths first.
    "mysql": f"INSERT IGNORE INTO {_INBOX} VALUES ({_INBOX_VALUES})",
}

_INBOX_KEY = "consumer_group = :group AND topic = :topic AND tag = :tag AND message_key = :key"
SELECT_INBOX = f"SELECT born_ms FROM checkback_inbox WHERE {_INBOX_KEY}"
RAISE_INBOX_BORN = f"UPDATE checkback_inbox SET born_ms = :born_ms WHERE {_INBOX_KEY} AND born_ms < :born_ms"

# It finds a row only if the message must be rejected.
SELECT_HORIZON = """SELECT horizon_ms FROM checkback_inbox_horizon
    WHERE consumer_group = :group AND topic = :topic AND horizon_ms > :born_ms AND allow_until_ms <= :created_ms"""


def is_missing_table(error: Exception) -> bool:
    cause = error.__cause__ or error  # Django and SQLAlchemy wrap the errors of the driver.
    state = getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)
    return state == "42P01" or cause.args[:1] == (1146,)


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
    return [statement.strip() for statement in script.split(";") if statement.strip()]


def to_pyformat(statement: str) -> str:
    return re.sub(r":(\w+)", r"%(\1)s", statement)
