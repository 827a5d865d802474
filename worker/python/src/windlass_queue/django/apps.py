"""Connects Windlass to Django's transactions and system checks."""

from django.apps import AppConfig
from django.core import checks

from .._transactions import framework
from ._atomic import on_rollback, refuse_workflow, transaction_for_jobs, transaction_of_caller
from ._checks import check_outbox, check_settings, check_table
from ._outbox import await_unique_rows, has_row, wait_for_unique_rows
from ._unsent import start_resending


class _Django(framework.Framework):
    transaction = staticmethod(transaction_for_jobs)
    callers_transaction = staticmethod(transaction_of_caller)
    wait_for_outbox = staticmethod(wait_for_unique_rows)
    await_outbox = staticmethod(await_unique_rows)
    has_row = staticmethod(has_row)
    refuse_workflow = staticmethod(refuse_workflow)
    resend = staticmethod(start_resending)
    on_rollback = staticmethod(on_rollback)


class WindlassConfig(AppConfig):
    name = "windlass_queue.django"
    label = "windlass"

    def ready(self) -> None:
        framework.current = _Django()
        checks.register(check_settings)
        checks.register(check_outbox)
        checks.register(check_table)
