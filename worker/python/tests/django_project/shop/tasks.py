import django
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection

from .jobs import jobs

if django.VERSION >= (6, 0):
    from . import transactions  # noqa: F401
    from .django_tasks import declared_elsewhere  # noqa: F401


@jobs.job(queue="orders")
def echo(text: str) -> str:
    return text


@jobs.job(queue="orders")
async def count_groups() -> int:
    return await Group.objects.acount()


@jobs.job(queue="orders")
def database_process() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@jobs.job(queue="orders")
async def async_database_process() -> int:
    return await sync_to_async(database_process.function)()


@jobs.subscribe("orders.*", queue="billing")
def bill(order: int) -> None: ...
