"""System checks for the settings."""

import contextlib
from collections.abc import Callable, Sequence
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import router

from ._client import windlass_of
from ._outbox import find_unread
from ._settings import Entry, entries
from ._unsent import lacks_table, missing_table, writable_aliases

_ENTRY_CHECKS: dict[str, Callable[[Entry], object]] = {
    "windlass.E002": Entry.queues,
    "windlass.E003": Entry.job_options,
    "windlass.E004": lambda entry: (entry.outbox(), entry.always_outbox()),
    "windlass.E005": lambda entry: windlass_of(entry)._backend,
}


def check_settings(**kwargs: Any) -> list[checks.CheckMessage]:
    """Checks `TASKS` and the address of the server. It connects to nothing."""
    ids_by_message: dict[str, str] = {}
    for entry in entries():
        for id, check in _ENTRY_CHECKS.items():
            try:
                check(entry)
            except (ImproperlyConfigured, ValueError) as error:
                ids_by_message.setdefault(str(error), id)
    return [checks.Error(message, id=id) for message, id in ids_by_message.items()]


def check_outbox(databases: Sequence[str] | None = None, **kwargs: Any) -> list[checks.CheckMessage]:
    """Asks the server whether it reads the outbox. As Django requires, it queries only the given databases."""
    problems = []
    for entry in entries():
        with contextlib.suppress(ImproperlyConfigured, ValueError):  # `check_settings` reports these.
            problems.append(find_unread(entry, reads_table=entry.outbox() in (databases or ())))
    return [checks.Warning(problem, id="windlass.W001") for problem in dict.fromkeys(problems) if problem]


def check_table(databases: Sequence[str] | None = None, **kwargs: Any) -> list[checks.CheckMessage]:
    """A missing table is only a warning, because an error would keep `migrate` from creating it."""
    aliases = [it for it in writable_aliases() if it in (databases or ())]
    # A project need not migrate a database that its routers reserve for other applications.
    needed = [it for it in aliases if it == "default" or router.allow_migrate(it, "windlass")]
    return [checks.Warning(missing_table(it), id="windlass.W002") for it in needed if lacks_table(it)]
