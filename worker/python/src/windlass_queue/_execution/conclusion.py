"""Decides which outcome is reported for an attempt, and announces it in the log and to Sentry.

If the handler ends by itself, the process that runs it does this. Otherwise the process that holds the lease
does.
"""

import contextlib
import logging
import math
from asyncio import CancelledError
from collections.abc import Iterable, Sequence

from .._core import REDELIVER_HEADER, Fate, RunningJob, log, offload, pause, safe_text
from .._errors import Dead, Retry, Snooze, WindlassError
from . import endings, sentry
from .outcome import FAILURES, OF_ATTEMPT, RELEASED, STOPPED, Outcome

#: How long the worker waits for a stop signal after a subprocess has failed, in seconds. If both get the
#: signal, the subprocess may react first.
_SIGNAL_LAG = 0.2


def end_timeouts(jobs: Iterable[RunningJob]) -> None:
    """Turns off the timeouts of these jobs, unless they have already passed.

    Time that the worker spends waiting after the handler has ended must not turn the handler's error into a
    timeout.
    """
    for job in jobs:
        if not job.has_timed_out():
            job.first_deadline = math.inf


async def pause_despite_stop(seconds: float) -> None:
    with contextlib.suppress(CancelledError):
        await pause(seconds)


async def until_stop_is_noticed(jobs: Sequence[RunningJob], outcomes: Sequence[Outcome]) -> None:
    """Gives the worker a chance to learn of a cancellation or a stop signal before a failure is decided.

    Either of them changes how the failure is reported.
    """
    for job, outcome in zip(jobs, outcomes, strict=True):
        # The server does not interrupt a job with a compensation, so a failed handler may have been cancelled
        # without knowing it. The server then runs the compensation instead of a retry.
        if job.may_compensate and not job.will_compensate and (outcome.action == "fail" or job.has_timed_out()):
            end_timeouts(jobs)
            with contextlib.suppress(WindlassError, CancelledError):
                job.will_compensate = await offload(job.flows.is_cancel_requested, job)
    # A subprocess may get a stop signal before the worker does.
    if any(it.is_from_subprocess for it in outcomes) and not all(job.is_worker_stopping for job in jobs):
        end_timeouts(jobs)
        await pause_despite_stop(_SIGNAL_LAG)


def decide(job: RunningJob, own: Outcome, *, may_be_partial: bool = True) -> Outcome:
    """Returns the outcome to report, with its `fate`, given the handler's `own` outcome.

    It has no side effects.
    """
    outcome = own if own.action == "suspended" else _overrule(job, own, may_be_partial)
    return outcome._replace(fate=_fate(job, outcome))


def _overrule(job: RunningJob, own: Outcome, may_be_partial: bool) -> Outcome:
    """Replaces the handler's outcome after a timeout or an interruption.

    A handler that was asked to stop may have returned with its work undone.
    """
    if own.event:
        return own
    if job.has_timed_out() or job.stop_reason == "timed_out":
        return endings.timed_out(job.timeout_ms, str(own.error) if isinstance(own.error, endings.ProcessEnded) else "")
    # The stop signal has probably killed the subprocess: systemd signals every process of a service, and
    # Ctrl-C every process of an application that contains a worker.
    if own.is_from_subprocess and job.is_worker_stopping and not job.stop.is_set() and job.is_repeatable:
        return RELEASED._replace(event="was interrupted, because its subprocess failed during the stop,")
    if job.interruption and (own.action == "fail" or (own.action == "ack" and may_be_partial)):
        return endings.interrupted(job.is_repeatable, job.interruption)
    return STOPPED if own.action == "ack" and job.has_lost_subprocesses else own


def _fate(job: RunningJob, outcome: Outcome) -> Fate:
    """Predicts what the server will do with the job when it gets this outcome."""
    if job.stop_reason == "lease_lost" and not job.interruption and outcome.action != "suspended":
        return "lost" if job.attempt < job.max_attempts or REDELIVER_HEADER in job.headers else "lost for good"
    if outcome.action == "ack":
        return "cancelled" if job.is_cancelled else "succeeded"
    if job.will_compensate or job.stop_reason == "cancelled":
        return "compensates" if job.will_compensate else "cancelled"
    if outcome.action != "fail":
        return "continues"
    return "dead" if outcome.body.get("outcome") == "dead" or job.attempt >= job.max_attempts else "retried"


def announce(decided: Iterable[tuple[RunningJob, Outcome]], *, to_sentry: bool = True) -> None:
    """Logs each job's outcome and sends failures to Sentry, unless the job was already announced.

    Jobs that have ended in the same way share one line of the log.
    """
    alike: dict[object, tuple[Outcome, list[RunningJob]]] = {}
    for job, outcome in decided:
        if not job.is_announced:
            job.is_announced = True
            if to_sentry and outcome.fate in FAILURES:
                sentry.capture(job, outcome)
            key = outcome.fate, outcome.event, id(outcome.error), job.attempt
            alike.setdefault(key, (outcome, []))[1].append(job)
    for outcome, jobs in alike.values():
        _log(jobs, outcome)


def _log(jobs: list[RunningJob], outcome: Outcome) -> None:
    """Logs the common outcome of these jobs.

    A lost lease is not logged here. The reporter logs it when the server refuses the report.
    """
    subject = str(jobs[0]) + (f" and {len(jobs) - 1} more" if len(jobs) > 1 else "")
    if outcome.fate in FAILURES:
        _log_failure(subject, jobs[0], outcome)
    elif outcome.fate == "succeeded":
        log.debug("%s succeeded", subject)
    elif outcome.fate in ("cancelled", "compensates"):
        log.info("%s was cancelled%s", subject, ", and compensates next" if outcome.fate == "compensates" else "")
    elif outcome.fate == "continues" and outcome.event:
        log.warning("%s %s and returns to its queue without using an attempt", subject, outcome.event)
    elif outcome.action == "snooze" and outcome.error is not None and not isinstance(outcome.error, Snooze):
        text = "%s is snoozed for %.0f s, because its handler has raised %s"
        log.warning(text, subject, outcome.body["delay_ms"] / 1000, outcome.body["reason"])


def _log_failure(subject: str, job: RunningJob, outcome: Outcome) -> None:
    error, is_dead, delay_ms = outcome.error, outcome.fate == "dead", outcome.body.get("retry_in_ms")
    fate = "is dead" if is_dead else "will be retried" + ("" if delay_ms is None else f" in {delay_ms / 1000:g} s")
    text = f"{subject} {outcome.event or 'failed'} in attempt {job.attempt} of {job.max_attempts} and {fate}"
    level = logging.WARNING if not is_dead and (outcome.event or isinstance(error, Retry)) else logging.ERROR
    if error is None or isinstance(error, (Dead, Retry, endings.ProcessEnded)):
        cause = safe_text(outcome.body["error"]).partition("\n")[0] if error is None else outcome.body["error"]
        log.log(level, "%s: %s", text, cause, exc_info=error and error.__cause__, extra=OF_ATTEMPT)
    else:
        log.log(level, "%s", text, exc_info=error, extra=OF_ATTEMPT)
