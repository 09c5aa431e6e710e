"""Brings Checkback's tables to version 2. There is no way back, because earlier releases work with these tables."""

from typing import Any

from django.db import migrations

from checkback import _sql


def upgrade_tables(apps: object, schema_editor: Any) -> None:
    if dialect := _sql.DIALECTS.get(schema_editor.connection.vendor):
        for statement in _sql.migration(dialect, 2):
            schema_editor.execute(statement, params=None)


class Migration(migrations.Migration):
    dependencies = [("checkback", "0001_initial")]
    operations = [migrations.RunPython(upgrade_tables, atomic=False)]
