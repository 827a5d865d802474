"""Jobs that leave a transaction open."""

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, transaction

from .jobs import jobs


def _add_group(name: str, begin: str, raises: bool) -> None:
    if begin == "sql":
        connection.cursor().execute("BEGIN")
    elif begin == "atomic":
        transaction.atomic().__enter__()
    elif begin == "manual":
        transaction.set_autocommit(False)
    Group.objects.create(name=name)
    if begin == "manual":
        transaction.commit()
        Group.objects.count()
    if raises:
        raise OSError("its own error")


add_group = jobs.job(queue="orders", kind="add_group", max_attempts=1)(_add_group)
add_group_isolated = jobs.job(queue="orders", kind="add_group_isolated", max_attempts=1, isolate=True)(_add_group)


@jobs.job(queue="orders", max_attempts=1)
async def add_group_async(name: str, begin: str, raises: bool) -> None:
    await sync_to_async(_add_group)(name, begin, raises)


def _swap_search_path(path: str) -> str:
    with connection.cursor() as cursor:
        cursor.execute("SHOW search_path")
        [before] = cursor.fetchone()
        cursor.execute(f"SET search_path = {path}")
    return before


swap_search_path = jobs.job(queue="orders", kind="swap_search_path")(_swap_search_path)
swap_search_path_isolated = jobs.job(queue="orders", kind="swap_search_path_isolated", isolate=True)(_swap_search_path)
