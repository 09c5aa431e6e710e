"""Creates Checkback's tables. There is no way back, because the checker needs the markers of open half messages."""

from typing import Any

from django.db import migrations

from checkback import _sql
from checkback._django import require_psycopg
from checkback.django import _connection


def create_tables(apps: object, schema_editor: Any) -> None:
    connection = schema_editor.connection
    if connection.alias == _connection().alias:
        require_psycopg(connection)
    if connection.vendor == "postgresql":
        for statement in _sql.migration("postgres", 1):
            schema_editor.execute(statement, params=None)


class Migration(migrations.Migration):
    operations = [migrations.RunPython(create_tables)]
