"""Creates the table `windlass_unsent`."""

from typing import Any

from django.db import migrations, models


class CreateInEveryDatabase(migrations.CreateModel):
    """Ignores the routers, because a job must be a row in the database that has the transaction."""

    def allow_migrate_model(self, connection_alias: Any, model: Any) -> bool:
        return True


class Migration(migrations.Migration):
    dependencies = (("windlass", "0001_initial"),)
    operations = (
        CreateInEveryDatabase(
            name="UnsentJob",
            fields=[
                ("id", models.CharField(primary_key=True, max_length=40, serialize=False)),
                ("job_id", models.CharField(max_length=36)),
                ("url", models.TextField()),
                ("namespace", models.TextField()),
                ("is_own_server", models.BooleanField()),
                ("path", models.TextField()),
                ("body", models.BinaryField()),
                ("sequence", models.CharField(max_length=36)),
                ("due_ms", models.BigIntegerField()),
                ("refused", models.TextField(null=True)),
            ],
            options={"db_table": "windlass_unsent", "default_permissions": ()},
        ),
    )
