"""Runs Django's migrations, ORM and introspection on its own applications and on a small model."""

import datetime
import os
import uuid

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connection, models, transaction

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
    INSTALLED_APPS=[f"django.contrib.{name}" for name in ["contenttypes", "auth", "sessions", "sites"]],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
)
django.setup()
call_command("migrate")
User, Group = apps.get_model("auth.User"), apps.get_model("auth.Group")


class Device(models.Model):
    owner = models.ForeignKey(User, models.CASCADE)
    name = models.CharField(max_length=4, unique=True)
    watts = models.PositiveIntegerField(db_default=5, db_comment="Rated power")
    token = models.UUIDField(default=uuid.UUID(int=7))
    period = models.DurationField(default=datetime.timedelta(seconds=90))
    details = models.JSONField(default=dict)

    class Meta:
        app_label = "plant"


with connection.schema_editor() as editor:
    editor.create_model(Device)

user = User.objects.create(username="ada")
user.groups.add(Group.objects.get_or_create(name="staff")[0])
print(list(User.objects.annotate(n=models.Count("groups")).values_list("id", "username", "n")))
created = Device.objects.bulk_create([Device(owner=user, name=name, details={"k": name}) for name in ["köln", "b"]])
print([(device.id, device.watts) for device in created])
Device.objects.bulk_create(
    [Device(owner=user, name="b", watts=8)], update_conflicts=True, update_fields=["watts"], unique_fields=["name"]
)
Device.objects.update_or_create(name="köln", defaults={"watts": 20})
Device.objects.filter(owner__username__iexact="ADA", details__k="b").update(watts=models.F("watts") + 1)
for invalid in [{"name": "b"}, {"watts": -1}, {"owner_id": 99}]:
    try:
        with transaction.atomic():
            Device.objects.create(**{"owner_id": user.id, "name": "c"} | invalid)
    except IntegrityError as error:
        print(error.__cause__.sqlstate)
with transaction.atomic():
    print(*Device.objects.select_for_update(skip_locked=True).order_by("id").values(), sep="\n")

with connection.cursor() as cursor:
    print(*sorted(connection.introspection.get_constraints(cursor, "plant_device").items()), sep="\n")
    print(connection.introspection.get_sequences(cursor, "plant_device"))
call_command("inspectdb", "plant_device", "auth_user_groups")
with connection.schema_editor() as editor:
    editor.delete_model(Device)
call_command("flush", interactive=False)
print(User.objects.create(username="bob").id)
call_command("migrate", "auth", "zero")
print(connection.introspection.table_names())
