"""Finds the `Windlass` object of an entry of `TASKS`."""

from functools import cache

from django.utils.module_loading import import_string

from windlass_queue import Windlass

from ._settings import Entry


def windlass_of(entry: Entry) -> Windlass:
    """Returns the object whose connection, hooks and lifespan the tasks use."""
    path = entry.options().get("windlass")
    if path is None:
        return _default_windlass()
    advice = "windlass must be the dotted path of a Windlass object, such as 'mysite.jobs.jobs'"
    try:
        found = import_string(path) if isinstance(path, str) else None
    except ImportError as error:
        raise entry.invalid("OPTIONS", f"{advice}: {error}") from error
    if not isinstance(found, Windlass):
        raise entry.invalid("OPTIONS", f"{advice}, not {path!r}")
    return found


@cache
def _default_windlass() -> Windlass:
    # Django creates a backend for each thread, and all of them share this connection pool.
    return Windlass()
