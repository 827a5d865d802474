import json

from django.contrib.auth.models import Group
from django.tasks import task

from windlass_queue import current_job


@task
def add(a, b=0):
    return a + b


@task(queue_name="mail", priority=5)
async def create_group(name):
    return (await Group.objects.acreate(name=name)).name


@task
def parse(text):
    return json.loads(text)


@task(takes_context=True, max_attempts=3, backoff="fixed:1m")
def succeed_in_second_attempt(context):
    if context.attempt < 2:
        raise ValueError("first: line\n\nsecond line")
    return context.task_result.id


@task
def log_and_fail():
    current_job().log("earlier:\nother.KeyError: 1")
    raise KeyError(2)


@task
def return_too_much():
    return "x" * 2_000_000


@task
def return_a_set():
    return {1}


@task(backend="immediate")
def declared_elsewhere():
    return "ran"
