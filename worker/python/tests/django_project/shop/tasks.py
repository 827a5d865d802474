import asyncio
import contextlib
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import django
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, transaction

from windlass_queue import Snooze, current_job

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


def _enqueue_and_go_on(queue: str, then: str) -> None:
    def enqueue() -> None:
        enqueue_on_commit(queue)
        connection.close()

    job = current_job()
    if then == "thread":
        (thread := threading.Thread(target=contextvars.copy_context().run, args=[enqueue])).start()
        thread.join()
    elif then == "pool":
        _pool.submit(enqueue).result()
    elif then == "step":
        with contextlib.suppress(Exception):
            job.step("enqueue", enqueue)
    elif not Group.objects.filter(name=job.id).exists():
        Group.objects.create(name=job.id)
        enqueue()
        if then == "fail":
            raise OSError("its own error")
        if then == "snooze":
            raise Snooze(0)
        if then == "time out":
            job.stop.wait(60)
    if then in ("sleep", "step"):
        job.sleep("pause", "10ms")


_pool = ThreadPoolExecutor(1)
enqueue_and_go_on = jobs.job(kind="go_on", backoff="fixed:10ms")(_enqueue_and_go_on)
enqueue_and_go_on_isolated = jobs.job(kind="go_on_isolated", backoff="fixed:10ms", isolate=True)(_enqueue_and_go_on)


@jobs.job
async def enqueue_and_sleep(queue: str) -> None:
    await current_job().astep("enqueue", sync_to_async(enqueue_on_commit.function), queue)
    await current_job().asleep("pause", "10ms")


@jobs.job
def start_shared_thread(queue: str, start: str) -> None:
    """The thread outlives the job, as one that serves all jobs of the process does."""
    has_enqueued = threading.Event()

    def serve() -> None:
        enqueue_on_commit(queue)
        connection.close()
        has_enqueued.set()
        time.sleep(2)

    if start == "thread":
        threading.Thread(target=serve, daemon=True).start()
    else:
        _pool.submit(serve)
    has_enqueued.wait(60)
