"""Creates Checkback's tables. There is no way back, because the outbox may hold messages that wait for the relay."""

from typing import Any

from django.db import migrations

from checkback import _sql


def create_tables(apps: object, schema_editor: Any) -> None:
    # A project may have further databases, in which it never publishes.
    if dialect := _sql.DIALECTS.get(schema_editor.connection.vendor):
        for statement in _sql.migration(dialect, 1):
            schema_editor.execute(statement, params=None)


class Migration(migrations.Migration):
    # On MySQL, Django rejects DDL inside `atomic()`. Elsewhere the whole migration is one transaction.
    operations = [migrations.RunPython(create_tables, atomic=False)]
