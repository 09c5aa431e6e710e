"""The names of the inbox's statements, and the parser of their files, which the libraries of all languages share."""

from collections.abc import Mapping
from functools import cache
from importlib.resources import files
from typing import Literal, get_args

from ._errors import SetupError
from ._sql import Dialect

Statement = Literal[
    "only_schema",
    "default_role",
    "default_path",
    "schema",
    "durable",
    "status",
    "begin",
    "insert",
    "retain",
    "horizon",
    "guard",
    "release",
    "end",
    "prefer_index",
    "select",
]
_NAMES: tuple[Statement, ...] = get_args(Statement)


@cache
def inbox_statements(dialect: Dialect) -> Mapping[Statement, str]:
    """Returns the SQL of the statements that the dialect needs."""
    return parse_statements(dialect, (files("checkback") / "sql" / dialect / "inbox.sql").read_text("utf-8"))


def parse_statements(dialect: Dialect, text: str) -> Mapping[Statement, str]:
    """Fails unless the text names every statement once, with its SQL or with `none`."""

    def invalid(subject: str, problem: str) -> SetupError:
        return SetupError(f"checkback/sql/{dialect}/inbox.sql: `{subject}` {problem}")

    sections: dict[str, list[str]] = {}
    lines: list[str] | None = None
    for line in text.splitlines():
        if (found := line.removeprefix("-- name: ")) != line:
            if found not in _NAMES:
                raise invalid(found, "is an unknown statement: correct its name")
            if found in sections:
                raise invalid(found, "appears twice: remove one")
            lines = sections[found] = []
        elif line.strip() and not line.lstrip().startswith("--"):
            if lines is None:
                raise invalid(line, "belongs to no statement: put `-- name: NAME` before it")
            lines.append(line)
    statements = {name: "\n".join(sections.get(name, [])).strip() for name in _NAMES}
    for name, sql in statements.items():
        if not sql:
            raise invalid(name, "is missing or empty: write its SQL, or `none` if this database does not need it")
    return {name: sql for name, sql in statements.items() if sql != "none"}
