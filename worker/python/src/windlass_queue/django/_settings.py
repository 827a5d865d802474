"""Reads the entries of the setting `TASKS` that use Windlass."""

import dataclasses
from collections.abc import Mapping
from typing import Any

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.module_loading import import_string

from .._core import DEFAULT_QUEUE, OutgoingJob

BACKEND = "windlass_queue.django.Backend"
HAS_TASKS = django.VERSION >= (6, 0)

#: The options of a job that `OPTIONS` and `@task` can set, with their defaults. Code that was written for Django's
#: own backends does not expect retries, and expects to find a result later.
JOB_OPTIONS = {
    "max_attempts": 1,
    "redeliver": None,
    "keep_expiry": None,
    "live_log": None,
    "backoff": None,
    "timeout": None,
    "expires_in": None,
    "retention": "1d",
}


@dataclasses.dataclass(frozen=True)
class Entry:
    """One entry of `TASKS`. The methods raise `ImproperlyConfigured` for a wrong value."""

    alias: str
    params: Mapping[str, Any]

    def invalid(self, key: str, problem: str) -> ImproperlyConfigured:
        return ImproperlyConfigured(f"TASKS[{self.alias!r}][{key!r}]: {problem}")

    def options(self) -> Mapping[str, Any]:
        options = self.params.get("OPTIONS", {})
        if not isinstance(options, Mapping):
            raise self.invalid("OPTIONS", f"expected a dict, not {options!r}")
        known = ["outbox", "always_outbox", "windlass", *JOB_OPTIONS]
        for name in options.keys() - known - {"defaults"}:  # Projects may pass `defaults`, which has no effect.
            advice = "the server is named in WINDLASS_URL, or by the object in the option 'windlass'"
            raise self.invalid("OPTIONS", f"{name!r} is not one of {', '.join(known)}; {advice}")
        return options

    def queues(self) -> list[str]:
        """Returns the allowed queues. If there are none, every name is allowed."""
        queues = self.params.get("QUEUES", [DEFAULT_QUEUE])
        if not isinstance(queues, (list, tuple, set, frozenset)) or not all(isinstance(it, str) for it in queues):
            raise self.invalid("QUEUES", f"expected a list of names such as ['default', 'mail'], not {queues!r}")
        return list(queues)

    def job_options(self) -> dict[str, Any]:
        given = self.options()
        options = {name: given.get(name, default) for name, default in JOB_OPTIONS.items()}
        if (problem := find_problem(options)) is not None:
            raise self.invalid("OPTIONS", problem)
        return options

    def outbox(self) -> str | None:
        """Returns the alias of the database whose outbox takes jobs."""
        alias = self.options().get("outbox")
        if alias is None:
            return None
        if not isinstance(alias, str) or alias not in settings.DATABASES:
            raise self.invalid("OPTIONS", f"outbox is {alias!r}, but must be one of {list(settings.DATABASES)}")
        if (vendor := connections[alias].vendor) != "postgresql":
            raise self.invalid("OPTIONS", f"the outbox needs PostgreSQL, but the database {alias!r} is {vendor}")
        return alias

    def always_outbox(self) -> bool:
        """Returns whether the outbox also takes the jobs that are enqueued outside a transaction."""
        value = self.options().get("always_outbox", False)
        if not isinstance(value, bool) or (value and self.outbox() is None):
            raise self.invalid("OPTIONS", "always_outbox must be True or False, and True needs the option outbox")
        return value


def find_problem(options: Mapping[str, Any]) -> str | None:
    """Returns what is wrong with these values of `JOB_OPTIONS`."""
    try:
        OutgoingJob("task", None, **options)._body()
    except (TypeError, ValueError) as error:
        return str(error)
    return None


def entries() -> list[Entry]:
    """Returns the entries with this backend or a subclass of it, beginning with `default`."""
    tasks = getattr(settings, "TASKS", {})
    found = [Entry(alias, params) for alias, params in tasks.items() if _is_windlass(params.get("BACKEND", ""))]
    return sorted(found, key=lambda entry: entry.alias != "default")


def entry_for(alias: str) -> Entry:
    """A task of another backend uses the first entry. There may be none, for example in the settings of a test."""
    known = entries()
    return next((it for it in known if it.alias == alias), known[0] if known else Entry(alias, {}))


def _is_windlass(path: str) -> bool:
    if path == BACKEND or not HAS_TASKS:
        return path == BACKEND
    try:
        backend = import_string(path)
    except ImportError:
        return False  # Django reports it when that entry is used.
    return isinstance(backend, type) and issubclass(backend, import_string(BACKEND))
