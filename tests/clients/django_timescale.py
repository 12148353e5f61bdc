"""Migrates and queries a model of django-timescaledb."""

import os
from datetime import UTC, datetime, timedelta
from ipaddress import ip_network

import django
import psycopg
from django.conf import settings
from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState
from timescale.db.models.fields import TimescaleDateTimeField
from timescale.db.models.querysets import TimescaleQuerySet

settings.configure(
    DATABASES={"default": {"ENGINE": "timescale.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
)
django.setup()
connection.prepare_database()

fields = [
    ("id", models.BigAutoField(primary_key=True)),
    ("time", TimescaleDateTimeField(interval="1 day")),
    ("warm", models.FloatField()),
]
migration = migrations.Migration("initial", "plant")
migration.operations = [
    migrations.CreateModel("Reading", fields),
    migrations.AlterField("Reading", "time", TimescaleDateTimeField(interval="2 days")),
    migrations.AddField("Reading", "sender", models.GenericIPAddressField(null=True)),
]
with connection.schema_editor() as editor:
    readings = TimescaleQuerySet(migration.apply(ProjectState(), editor).apps.get_model("plant.Reading"))

start = datetime(2026, 1, 1, tzinfo=UTC)
for hours in [0, 1, 48]:
    readings.create(time=start + timedelta(hours=hours), warm=hours, sender=f"10.0.0.{hours}")
days = readings.time_bucket("time", "1 day")
filled = readings.time_bucket_gapfill("time", "1 day", start, start + timedelta(days=3)).order_by("bucket")
for buckets in [days, filled]:
    print([row["mean"] for row in buckets.annotate(mean=models.Avg("warm"))])
print(readings.filter(sender__gt="10.0.0.9").histogram("warm", 0, 50, 2).get()["histogram"])
print(readings.filter(sender__endswith=".1").get().sender)
query = "SELECT max(sender) FROM plant_reading WHERE sender << %b"
print(psycopg.Cursor(connection.connection).execute(query, [ip_network("10.0.0.0/30")]).fetchone()[0])
