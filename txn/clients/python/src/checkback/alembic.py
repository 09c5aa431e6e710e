"""Lets Alembic create Checkback's tables, and keeps autogenerate from dropping them."""

from alembic import op

from . import _sql

__all__ = ["include_name", "upgrade"]


def upgrade(version: int) -> None:
    """Runs Checkback's migration of this number, starting at 1. Call it in the `upgrade()` of your own revision.

    Raises SetupError for an unknown number or an unsupported database.
    """
    for statement in _sql.migration(_sql.dialect_of(op.get_context().dialect.name), version):
        op.execute(statement)


def include_name(name: str | None, type_: str, parent_names: object) -> bool:
    """Hides the tables `checkback_*`. Pass it as `context.configure(include_name=...)` in `env.py`."""
    return not (type_ == "table" and name and name.startswith("checkback_"))
