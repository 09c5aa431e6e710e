"""The statements of docs/reference/sql-contract.md, and what they need from a database library."""

from collections.abc import Mapping
from typing import Any, Literal, Protocol

Dialect = Literal["postgresql", "mysql"]
Parameters = Mapping[str, bytes | str | int]


class Transaction(Protocol):
    """The caller's open transaction. Statements name their parameters as `:name`."""

    def dialect(self) -> Dialect: ...

    def insert(self, statement: str, parameters: Parameters) -> bool:
        """Returns whether the statement inserted or updated a row."""

    def select(self, statement: str, parameters: Parameters) -> Any:
        """Returns the first column of the first row, or None."""

    def abort(self) -> None:
        """Prevents the commit of earlier and later statements.

        ROLLBACK is not enough, because the next statement would begin a new transaction that can commit.
        """


SELECT_DATABASE_ID = "SELECT d.id FROM checkback_database d, checkback_cleaned c WHERE c.producer_group = :group"

_DURABLE = """current_setting('fsync') = 'on' AND set_config('synchronous_commit',
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'"""

_MARKER = "checkback_marker (tx_id, producer_group, topic, state, mode, created_ms, message_keys)"
_MARKER_ROW = "SELECT :id, :group, :topic, 1, 0, :created_ms, :keys FROM checkback_database WHERE id = :database"
INSERT_MARKER: Mapping[Dialect, str] = {
    "postgresql": f"INSERT INTO {_MARKER} {_MARKER_ROW} AND {_DURABLE}",
    "mysql": f"INSERT INTO {_MARKER} {_MARKER_ROW}",
}

_INBOX = "checkback_inbox (consumer_group, topic, tag, message_key, message_id, fingerprint, born_ms, created_ms)"
_INBOX_VALUES = ":group, :topic, :tag, :key, :id, :fingerprint, :born_ms, :created_ms"
INSERT_INBOX: Mapping[Dialect, str] = {
    "postgresql": f"INSERT INTO {_INBOX} SELECT {_INBOX_VALUES} WHERE {_DURABLE} ON CONFLICT DO NOTHING",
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
    cause = getattr(error, "orig", None) or error
    return getattr(cause, "sqlstate", None) == "42P01" or cause.args[:1] == (1146,)
