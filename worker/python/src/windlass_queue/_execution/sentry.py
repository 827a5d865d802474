"""Gives each call of a handler its own Sentry scope, and sends one event for each failed attempt.

It does nothing unless the application has initialised `sentry_sdk`, and never imports that package by itself.
"""

import contextlib
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from .._core import MARK, RunningJob, log, warn_once
from .._errors import Dead, Retry
from .outcome import Outcome

#: How long a process that is about to be killed may take to send its events, in seconds.
_FLUSH_TIME = 2.0


class AttemptFailed(Exception):
    """The exception that Sentry gets for a failure without one, such as a timeout or a crash."""


def _sdk() -> Any:
    """Returns `sentry_sdk` if the application has initialised it."""
    sdk = sys.modules.get("sentry_sdk")
    if sdk is None:
        return None
    if not hasattr(sdk, "get_current_scope"):
        warn_once("sentry-sdk", "failed attempts are not reported with this version of %s; install 2.12 or later")
        return None
    if not sdk.is_initialized():
        return None
    # This processor must run before Sentry's removal of duplicates, which would otherwise see the exception
    # in the log record, and drop the event of `capture`.
    if _process_event not in (processors := sdk.scope.global_event_processors):
        processors.insert(0, _process_event)
    return sdk


def _process_event(event: Any, hint: Any) -> Any:
    """Keeps the arguments of jobs out of all events of handlers and of the worker."""
    if hasattr((hint or {}).get("log_record"), "windlass_attempt"):
        return None  # `capture` sends its own event for a failed attempt.
    if ("windlass.kind" in event.get("tags", ()) or event.get("logger") == log.name) and not _allows_variables():
        sdk = sys.modules["sentry_sdk"]
        if sdk.get_client().options["attach_stacktrace"] and not event.keys() & {"exception", "threads", "type"}:
            # The SDK would add this stack after the processors have run.
            event["threads"] = {"values": [{"stacktrace": sdk.utils.current_stacktrace(), "current": True}]}
        for part in "exception", "threads":
            for value in event.get(part, {}).get("values", ()):
                for frame in (value.get("stacktrace") or {}).get("frames", ()):
                    frame.pop("vars", None)
    return event


def _allows_variables() -> bool:
    """Version 3 of the SDK has no `send_default_pii`. There, only a filter for the variables shows a choice."""
    options = sys.modules["sentry_sdk"].get_client().options
    variables = (options.get("data_collection") or {}).get("stack_frame_variables")
    return bool(options.get("send_default_pii")) or isinstance(variables, dict)


def scope_of(jobs: Sequence[RunningJob]) -> contextlib.AbstractContextManager[None]:
    """Keeps the user, tags and breadcrumbs of this call apart from those of other jobs."""
    return contextlib.nullcontext() if (sdk := _sdk()) is None else _scope_of(sdk, jobs)


@contextlib.contextmanager
def _scope_of(sdk: Any, jobs: Sequence[RunningJob]) -> Iterator[None]:
    with sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        # Otherwise all jobs of the process would have one trace, and Sentry would show their errors as related.
        scope.set_new_propagation_context()
        _label(sdk, jobs[0])
        for job in jobs:
            job.sentry_scopes = scope, sdk.get_current_scope()
        yield


def _label(sdk: Any, job: RunningJob) -> None:
    sdk.set_tags({"windlass.kind": job.kind, "windlass.queue": job.queue})
    sdk.get_current_scope().set_transaction_name(job.kind, "task")


def capture(job: RunningJob, outcome: Outcome) -> None:
    """Sends the event of a failed attempt. It raises nothing."""
    if (sdk := _sdk()) is None:
        return
    try:
        with contextlib.ExitStack() as stack:
            if job.sentry_scopes is not None:
                stack.enter_context(sdk.scope.use_isolation_scope(job.sentry_scopes[0]))
                stack.enter_context(sdk.scope.use_scope(job.sentry_scopes[1]))
            # Use a copy of the scope, because the handler may still be running, and must not see these
            # changes.
            scope = stack.enter_context(sdk.isolation_scope())
            if job.sentry_scopes is None:
                scope.set_new_propagation_context()
            _label(sdk, job)
            details = {
                "id": job.id,
                "attempt": job.attempt,
                "max_attempts": job.max_attempts,
                "group": job.headers.get("windlass-group"),
            }
            scope.set_context("job", details)
            if (error := outcome.error) is None:
                error = AttemptFailed(outcome.body["error"].partition(MARK)[0])
                # Set a fingerprint, because Sentry would otherwise group these failures, which have no
                # traceback, across all kinds.
                scope.fingerprint = ["windlass", job.kind, str(error).partition(";")[0].partition("\n")[0]]
            if not isinstance(error, (Dead, Retry)):
                scope.add_event_processor(_mark_unhandled)
            sdk.capture_exception(error)
    except Exception:
        log.warning("the failure of job %s could not be sent to Sentry", job.id, exc_info=True)


def _mark_unhandled(event: Any, _hint: Any) -> Any:
    """Marks the event's exceptions as unhandled.

    Alerts often select unhandled errors, and `capture_exception` marks every error as handled.
    """
    for exception in event.get("exception", {}).get("values", ()):
        exception["mechanism"] = {**(exception.get("mechanism") or {}), "type": "windlass", "handled": False}
    return event


def flush() -> None:
    if (sdk := _sdk()) is not None:
        sdk.flush(_FLUSH_TIME)
