"""Expands the inbox's statements for a schema and a number of rows, and binds their values."""

import re
from collections.abc import Sequence
from functools import lru_cache

from ._sql import MAX_CACHED_STATEMENTS, Dialect, Parameters, replace_parameters
from ._statements import Statement, inbox_statements

_PARAMETER = re.compile(r"\$(?!schema\b)(\w+)")

# The name of a parameter in the expanded text, the index of its row, and its name in that row.
_Placeholder = tuple[str, int, str]


def bind(dialect: Dialect, schema: str, name: Statement, rows: Sequence[Parameters]) -> tuple[str, Parameters]:
    """A parameter outside the braces has the value of the first row. `schema` is quoted, or empty."""
    text, placeholders = _expand(dialect, schema, name, len(rows))
    if len(rows) == 1 and placeholders:
        return text, rows[0]
    return text, {expanded: rows[index][key] for expanded, index, key in placeholders}


@lru_cache(MAX_CACHED_STATEMENTS)
def _expand(dialect: Dialect, schema: str, name: Statement, count: int) -> tuple[str, Sequence[_Placeholder]]:
    """Repeats the part in braces. With several rows, its parameters get the number of their row, as in `$row_key_0`."""
    before, _, rest = inbox_statements(dialect)[name].partition("{")
    part, _, after = rest.partition("}")
    suffixes = [f"_{index}" if count > 1 else "" for index in range(count if part else 0)]
    text = before + ", ".join(replace_parameters(part, rf"$\g<1>{suffix}") for suffix in suffixes) + after
    placeholders = [(key, 0, key) for key in _PARAMETER.findall(before + after)]
    placeholders += [(key + end, index, key) for index, end in enumerate(suffixes) for key in _PARAMETER.findall(part)]
    # Django's `deliver` runs no check, and uses the tables of its session.
    return text.replace("$schema.", f"{schema}." if schema else ""), placeholders
