"""Collects and stores subscriptions, schedules, limits and retention."""


# The names that other folders use.
# mypy: implicit-reexport

from .declarations import Declarations, Retention, Timing, prune_schedules, refusal_of, schedule_name
from .stored_settings import StoredSettings
