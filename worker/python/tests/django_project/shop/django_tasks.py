import json
import multiprocessing
import os

from django.conf import settings
from django.contrib.auth.models import Group
from django.db import connection
from django.tasks import task

from windlass_queue import Windlass, current_job
from windlass_queue.django import on_failure

released = []


@task(takes_context=True)
def reserve(context, order, *, note):
    raise ValueError("out of stock")


@on_failure(reserve)
def release(order, note):
    released.append((order, note, current_job().ended.state))


@task
def add(a, b=0):
    return a + b


@task(queue_name="mail", priority=5)
async def create_group(name):
    return (await Group.objects.acreate(name=name)).name


@task(live_log=True)
def export():
    current_job().log("exporting")
    current_job().progress(40, "page 4")
    current_job().emit("row")


@task
def parse(text):
    return json.loads(text)


@task(takes_context=True, max_attempts=3, backoff="fixed:1m")
def succeed_in_second_attempt(context):
    if context.attempt < 2:
        raise ValueError("first: line\n\nsecond line")
    assert [error.exception_class for error in context.task_result.errors] == [ValueError]
    return context.task_result.id


@task
def log_and_fail():
    current_job().log("earlier:\nother.KeyError: 1")
    raise KeyError(2)


@task
def return_too_much():
    return "x" * 2_000_000


@task
def declare_too_much() -> str:
    return "x" * 2_000_000


@task
def return_a_set():
    return {1}


@task
def return_colliding_keys():
    return {None: 1, "null": 2}


def describe_process():
    return {"pid": os.getpid(), "parent": os.getppid(), "is_set_up": settings.IS_SET_UP_BY_MANAGE_PY}


@task
def shared_process():
    return describe_process()


@task(isolate=True)
def isolated_process():
    return describe_process()


@task
def use_a_pool(start_method):
    with multiprocessing.get_context(start_method).Pool(1) as pool:
        return pool.apply_async(describe_process).get(60)


def database_process():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


@task
def query_around_a_fork():
    before = database_process()
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return [before, pool.apply_async(database_process).get(60), database_process()]


@task(timeout="1ms")
def return_too_late():
    current_job().stop.wait(60)


@task(backend="immediate")
def declared_elsewhere():
    return "ran"


@task(takes_context=True)
async def describe_task(context):
    described = context.task_result.task
    return [described.priority, described.run_after and described.run_after.isoformat()]


@task
def fail_at_length(text, is_built_in):
    raise ValueError(text * 20_000) if is_built_in else json.JSONDecodeError(text * 20_000, "", 0)


@task
def report_failure(cause: str, node, error):
    return [cause, node, error]


@task(takes_context=True)
async def report_failure_in_context(context, *, cause=None, node=None, error=None):
    return [cause, node, error]


@task
def forget_to_start():
    return Windlass().workflow()
