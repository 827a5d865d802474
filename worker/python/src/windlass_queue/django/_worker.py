"""Finds the project's jobs and tasks for a worker, and manages the database connections of each job."""

from __future__ import annotations

import contextlib
import importlib
import multiprocessing
import os
import runpy
import sys
import threading
from collections.abc import Iterator
from typing import Any

import django
from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
from django.apps import apps
from django.conf import settings
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.db import close_old_connections, connections, reset_queries
from django.utils.module_loading import module_has_submodule

from .._app import Windlass, instances
from .._patches import started_work
from ._client import windlass_of
from ._open_transactions import close_open_transactions
from ._settings import BACKEND, HAS_TASKS, entries

#: True while a process of the worker runs `manage.py` only for its set-up. The command then returns at once.
is_repeating_set_up = False


def import_tasks() -> None:
    """Imports the module `tasks` of every installed application."""
    for app in apps.get_app_configs():
        if app.module is None or not module_has_submodule(app.module, "tasks"):
            continue
        module = importlib.import_module(f"{app.name}.tasks")
        if HAS_TASKS:
            from ._jobs import AnyTask
            from ._tasks import imported

            # A task that was declared for another backend can reach this one through `using(backend=...)`.
            for value in vars(module).values():
                if issubclass(type(value), AnyTask):
                    imported.setdefault(value.module_path, value)


def add_task_handlers() -> None:
    """Imports the tasks, and makes each a handler of its backend's `Windlass`."""
    import_tasks()
    by_alias = {entry.alias: windlass_of(entry) for entry in entries()}
    if not HAS_TASKS or not by_alias:
        return
    from ._tasks import handler_for, imported

    for task in list(imported.values()):
        handlers = by_alias.get(task.backend, next(iter(by_alias.values())))._handlers
        if handlers.find("", task.module_path) is None:
            handlers.add(handler_for(task))


def find_windlass_objects() -> list[Windlass]:
    """Imports the project's jobs, and returns the `Windlass` objects of the server that they use."""
    # The views may import tasks that are not in a module called `tasks`.
    if urls := getattr(settings, "ROOT_URLCONF", None):
        importlib.import_module(urls)
    add_task_handlers()
    servers = {_urls(jobs) for jobs in instances if jobs._handlers.all()}
    if not servers:
        raise ImproperlyConfigured(
            "the project has no jobs; declare them with @task or @jobs.job in the module `tasks` of an installed "
            f"application. For @task, the BACKEND in TASKS must be {BACKEND}"
        )
    if len(servers) > 1:
        raise ImproperlyConfigured(
            f"the project's jobs use different servers ({' and '.join(sorted(map(','.join, servers)))}), but a worker "
            "has one; use WINDLASS_URL, or name your Windlass object in the option 'windlass' of TASKS"
        )
    found = [jobs for jobs in instances if _urls(jobs) in servers]
    # The worker uses the token of the first object, so that one must not be a mere producer.
    return sorted(found, key=lambda jobs: not jobs._handlers.all())


def _urls(jobs: Windlass) -> tuple[str, ...]:
    return tuple(url for server in jobs._servers() for url in server.settings.urls)


def load_through_script() -> list[Windlass]:
    """Like `load`, after running `manage.py` again. A spawned process skips that script's `__main__` block."""
    global is_repeating_set_up
    is_repeating_set_up = True
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as exit:
        if exit.code:
            raise
    finally:
        is_repeating_set_up = False
    return load()


def load() -> list[Windlass]:
    """The target that each process of `manage.py windlass_worker` runs."""
    if "forkserver" in multiprocessing.get_all_start_methods():
        multiprocessing.set_forkserver_preload(["__main__", f"{__package__}._preload"])
    if not apps.ready:
        django.setup()
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_abandon_connections)
    # Each idle thread keeps a connection, and after a restart of the database each would fail one task.
    for database in connections.settings.values():
        database["CONN_HEALTH_CHECKS"] = True
    found = find_windlass_objects()
    for jobs in found:
        # It comes first, so that the application's own `around` functions can use the database.
        jobs.around.insert(0, _Connections)
    started_work.around_executor_call = _connections_of_executor
    # A connection from the imports may have been opened without the health checks.
    connections.close_all()
    return found


#: The parent's connections and pools in a forked process. Closing or collecting them would end them for the parent.
_inherited: list[object] = []


def _abandon_connections() -> None:
    """Makes a forked process open its own connections. It would otherwise get the results of its parent's queries."""
    for connection in connections.all(initialized_only=True):
        # A database in memory exists only in its connection.
        if not getattr(connection, "is_in_memory_db", bool)():
            _inherited.append(connection)
            del connections[connection.alias]
            pools = getattr(connection, "_connection_pools", {})
            _inherited.append(pools.pop(connection.alias, None))


def _close_all(*, has_returned: bool) -> None:
    try:
        close_open_transactions(has_returned=has_returned)
    finally:
        connections.close_all()


def _close_old_idle_connections() -> None:
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:
            connection.close_if_unusable_or_obsolete()


@contextlib.contextmanager
def _connections_of_executor() -> Iterator[None]:
    """The threads of `asyncio.to_thread` outlive a job, and would keep a broken or pooled connection for ever."""
    _close_old_idle_connections()
    try:
        yield
    finally:
        _close_old_idle_connections()


class _ThreadCaches(threading.local):
    """Django keeps its caches in context variables, so each job would create them and their connections again."""

    def __init__(self) -> None:
        self._by_alias: dict[str, Any] = {}

    def restore(self) -> None:
        for alias, cache in self._by_alias.items():
            caches[alias] = cache

    def save(self) -> None:
        created = caches._connections  # type: ignore[attr-defined]
        self._by_alias = {alias: caches[alias] for alias in caches if hasattr(created, alias)}


_thread_caches = _ThreadCaches()


class _Connections:
    """Treats a job as Django treats a request."""

    def __enter__(self) -> None:
        reset_queries()
        _thread_caches.restore()
        close_old_connections()
        # Under `asyncio.run`, queries would use asgiref's global thread, whose connection is never closed. The context
        # has no synchronous `with`, and starts its thread only at the first query.
        self._thread = ThreadSensitiveContext()
        self._token = SyncToAsync.thread_sensitive_context.set(self._thread)

    def __exit__(self, error_type: object, *_: object) -> None:
        SyncToAsync.thread_sensitive_context.reset(self._token)
        try:
            close_open_transactions(has_returned=error_type is None)
        finally:
            close_old_connections()
            _thread_caches.save()
            if (executor := SyncToAsync.context_to_thread_executor.pop(self._thread, None)) is not None:
                with executor:
                    executor.submit(_close_all, has_returned=error_type is None).result()

    async def __aenter__(self) -> None:
        # Without this, the queries of all async handlers would wait for one thread and share its connection.
        self._thread = ThreadSensitiveContext()
        await self._thread.__aenter__()  # type: ignore[no-untyped-call]

    async def __aexit__(self, *exception: object) -> None:
        try:
            await sync_to_async(_close_all)(has_returned=exception[0] is None)
        finally:
            await self._thread.__aexit__(*exception)  # type: ignore[no-untyped-call]
