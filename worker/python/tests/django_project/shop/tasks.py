import asyncio

import django
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, transaction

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


@jobs.job(max_attempts=1)
def database_process_under_run() -> int:
    return asyncio.run(sync_to_async(database_process)())


@jobs.job(max_attempts=1)
async def database_process_in_thread() -> int:
    return await asyncio.to_thread(database_process)


@jobs.job
def enqueue_on_commit(queue: str) -> None:
    with transaction.atomic():
        echo.using(queue=queue).enqueue("child")
