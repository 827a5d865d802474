"""Creates the outbox table in PostgreSQL databases.

The table is also created if the option `outbox` is not set, because a migration does not run again when it is set later.
"""

from typing import Any

from django.db import migrations

# The statement that `windlass outbox sql` prints.
CREATE = """\
CREATE TABLE IF NOT EXISTS windlass_outbox (
  seq     bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  id      uuid NOT NULL DEFAULT gen_random_uuid(),
  at      timestamptz NOT NULL DEFAULT clock_timestamp(),
  job     json NOT NULL,
  refused text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
"""


class RunOnPostgreSQL(migrations.RunSQL):
    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        if schema_editor.connection.vendor == "postgresql":
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        if schema_editor.connection.vendor == "postgresql":
            super().database_backwards(app_label, schema_editor, from_state, to_state)


class Migration(migrations.Migration):
    initial = True
    operations = (RunOnPostgreSQL(CREATE, "DROP TABLE IF EXISTS windlass_outbox;"),)
