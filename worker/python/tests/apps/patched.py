"""An application with all supported drivers, whose job finds the functions that the worker has replaced."""

import asyncio
import functools
import importlib
import sys
import types

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.management import call_command
from django.db import connections, transaction

from windlass_queue import Windlass, current_job

for driver in ("asyncpg", "psycopg", "psycopg2", "sqlalchemy.orm"):
    importlib.import_module(driver)
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(INSTALLED_APPS=["windlass_queue.django"], DATABASES={"default": database})
django.setup()
jobs = Windlass()


def functions(*objects):
    """Returns the functions of these objects, and of the modules and classes of other packages."""
    modules = [it for name, it in list(sys.modules.items()) if not name.startswith(("windlass_queue", "apps", "__"))]
    classes = [it for module in modules for it in vars(module).values() if issubclass(type(it), type)]
    return {
        (id(owner), name): it.func if type(it) is functools.partial else it
        for owner in (*modules, *classes, *objects)
        for name, it in list(vars(owner).items())
        if type(it) in (types.FunctionType, functools.partial)
    }


BEFORE = functions()


def publish():
    call_command("migrate", verbosity=0)
    with transaction.atomic():
        jobs.publish("news")
    return connections["default"]


@jobs.job(max_attempts=1)
async def replaced() -> tuple[list[str], bool]:
    await current_job().astep("step", int)
    output = getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)
    after = functions(asyncio.get_running_loop(), output, await sync_to_async(publish)())
    # Some patches precede the import of the application, so the source file counts as well.
    names = {
        it.__qualname__
        for key, it in after.items()
        if BEFORE.get(key, it) is not it or "windlass_queue" in str(getattr(it, "__code__", ""))
    }
    return sorted(names), "windlass_queue._checks.development" in sys.modules
