"""System checks for the settings."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from ._settings import Entry, entries

_ENTRY_CHECKS: dict[str, Callable[[Entry], object]] = {
    "windlass.E002": Entry.queues,
    "windlass.E003": Entry.job_options,
    "windlass.E004": Entry.outbox,
    "windlass.E005": lambda entry: entry.windlass().backend,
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
