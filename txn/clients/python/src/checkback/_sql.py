"""The statements of docs/reference/sql-contract.md, and what they need from a database library."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from functools import lru_cache
from importlib.resources import files
from typing import Any, Literal, Protocol

from ._errors import SetupError, causes

Dialect = Literal["postgres", "mysql", "sqlite"]
Isolation = Literal["read committed", "repeatable read", "serializable"]
Parameters = Mapping[str, bytes | str | int | None]

# A schema has two statements for each size of a batch, and about twenty others.
MAX_CACHED_STATEMENTS = 1024

# The quoted name of a schema may contain a dollar sign.
_QUOTED_NAME_OR_PARAMETER = re.compile(r'"[^"]*"|`[^`]*`|\$(\w+)')

# The keys are the names of SQLAlchemy's dialects and of Django's vendors.
DIALECTS: Mapping[str, Dialect] = {"postgresql": "postgres", "mysql": "mysql", "mariadb": "mysql", "sqlite": "sqlite"}


class Transaction(Protocol):
    """The transaction of the caller's connection. Statements name their parameters as `$name`."""

    is_async: bool

    def block(self) -> Any:
        """Returns the context manager that begins and ends an inbox's transaction, unless its `begin` does that."""
        return nullcontext()

    async def join(self) -> Dialect:
        """Fails if a statement would commit by itself, or if the database is not supported."""

    async def write(self, statement: str, parameters: Parameters) -> int:
        """Returns the number of rows that the statement changed."""

    async def select(self, statement: str, parameters: Parameters) -> Sequence[Sequence[Any]]: ...

    async def execute(self, statement: str) -> None:
        """Runs a statement without parameters and result on an inbox's connection."""
        await self.write(statement, {})

    async def flush(self) -> None:
        """Sends the updates that an ORM has deferred."""
        return None

    async def ping(self) -> None:
        """Raises if the connection is lost. On PostgreSQL, it may also raise FAILED_TRANSACTION."""
        await self.select("SELECT 1", {})

    async def discard_connections(self) -> None:
        """Closes an inbox's connection, and the idle ones of its pool if the library can do that."""

    async def run_after_end(self, statement: str) -> None:
        """Runs the statement on an inbox's connection once its transaction has ended. Only MySQL needs this."""
        return None

    async def forbid_commit(self) -> Callable[[], None]:
        """Returns the function that allows a commit again. psycopg and Django reject a handler's commit anyway."""
        return lambda: None


MIGRATION_ADVICE = "run Checkback's migration (Django's `migrate`, `checkback.alembic.upgrade` or `mq outbox schema`)"

_OUTBOX_COLUMNS = "producer_group, topic, body, tag, message_keys, properties, delay_ms, order_key"
_OUTBOX_VALUES = "$group, $topic, $body, $tag, $keys, $properties, $delay_ms, $order_key"
INSERT_OUTBOX = f"INSERT INTO checkback_outbox ({_OUTBOX_COLUMNS}) VALUES ({_OUTBOX_VALUES})"
SELECT_OUTBOX = f"SELECT {_OUTBOX_COLUMNS} FROM checkback_outbox ORDER BY seq"

# MariaDB would reject a statement on a row that has changed since the transaction's snapshot. MySQL skips the comment.
LOCK_MYSQL_ORDER_KEY = """/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
    INSERT INTO checkback_outbox_key (producer_group, topic, order_key) VALUES ($group, $topic, $order_key)
    ON DUPLICATE KEY UPDATE version = version + 1"""
INSERT_MYSQL_ORDERED_OUTBOX = f"""INSERT INTO checkback_outbox ({_OUTBOX_COLUMNS}, key_version)
    VALUES ({_OUTBOX_VALUES},
    (SELECT version FROM checkback_outbox_key k LEFT JOIN checkback_direct_topic d USING (producer_group, topic)
    WHERE k.producer_group = $group AND k.topic = $topic AND k.order_key = $order_key AND d.topic IS NULL))"""

# Each kind of error has PostgreSQL's SQLSTATEs and MySQL's numbers.
MISSING_TABLE = ("42P01", 1146)
READ_ONLY = ("25006", 1290, 1792, 1836)
TRANSACTION_IN_PROGRESS = ("25001", 1568)
FAILED_TRANSACTION = ("25P02",)
# A value or a constraint is at fault. An ORM's deferred writes raise these in the commit.
REJECTED_DATA: tuple[str | int, ...] = (
    *("22", "23"),
    *(1048, 1062, 1264, 1364, 1366, 1406, 1451, 1452, 3819, 4025),
    *(f"SQLITE_CONSTRAINT_{kind}" for kind in ("CHECK", "FOREIGNKEY", "NOTNULL", "PRIMARYKEY", "UNIQUE")),
)
_CONFLICT = ("40001", "40P01", 1213, 1020, 3101)
# The statement or a privilege is at fault. These are classes of SQLSTATEs.
_REJECTED_STATEMENT = ("0A", "22", "3F", "42", 1044, 1054, 1064, 1142, 1146, "SQLITE_ERROR")


def has_code(error: BaseException, codes: tuple[str | int, ...]) -> bool:
    return any(code in codes or (isinstance(code, str) and code[:2] in codes) for code in _codes(error))


def is_conflict(error: BaseException) -> bool:
    # Group Replication aborts a commit with 1180, which stands for any error of InnoDB.
    return has_code(error, _CONFLICT) or (has_code(error, (1180,)) and "Lock deadlock" in str(error))


def is_setup_error(error: BaseException) -> bool:
    """Waiting would not help. Errors of connections and pools have no common type, so they cannot be listed instead."""
    is_bug = isinstance(error, TypeError | AttributeError | NameError | NotImplementedError)
    return is_bug or has_code(error, _REJECTED_STATEMENT)


def _codes(error: BaseException) -> Iterator[object]:
    # Django, SQLAlchemy and handlers wrap the errors of the driver.
    for cause in causes(error):
        yield from (getattr(cause, name, None) for name in ("sqlstate", "pgcode", "sqlite_errorname"))
        match cause.args:
            case (int(number), _, *_):  # MySQL's drivers
                yield number
            case ({"C": str(state)},):  # pg8000
                yield state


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


@lru_cache(MAX_CACHED_STATEMENTS)
def to_pyformat(statement: str) -> str:
    return replace_parameters(statement.replace("%", "%%"), r"%(\1)s")


def replace_parameters(statement: str, template: str) -> str:
    """The first group of the template is the parameter's name."""
    return _QUOTED_NAME_OR_PARAMETER.sub(lambda found: found.expand(template) if found[1] else found[0], statement)
