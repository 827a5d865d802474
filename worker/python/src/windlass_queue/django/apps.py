"""Connects Windlass to Django's transactions and system checks."""

from __future__ import annotations

from django.apps import AppConfig
from django.core import checks

from .. import _transaction
from ._atomic import transaction_for_jobs, transaction_of_caller, warn_at_rollback
from ._checks import check_outbox, check_settings
from ._outbox import await_unique_rows, wait_for_unique_rows


class WindlassConfig(AppConfig):
    name = "windlass_queue.django"
    label = "windlass"

    def ready(self) -> None:
        _transaction.find_current = transaction_for_jobs
        _transaction.find_callers = transaction_of_caller
        _transaction.on_change = warn_at_rollback
        _transaction.wait_for_outbox, _transaction.await_outbox = wait_for_unique_rows, await_unique_rows
        checks.register(check_settings)
        checks.register(check_outbox)
