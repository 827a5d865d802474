"""Collects and stores subscriptions, schedules, limits and retention, and registers handlers."""


# The names that other folders use.
# mypy: implicit-reexport

from .declarations import (
    Declaration,
    Declarations,
    Limits,
    Retention,
    Timing,
    hooks_request,
    limit_request,
    prune_schedules,
    refusal_of,
    schedule_name,
)
from .handlers import Around, Handler, Many, Registry, hook_handler, hook_kind, runs_alone, topic_matches
