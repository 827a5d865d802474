"""Defines the outcomes of attempts that the worker has ended, for example at a timeout or a stop."""

import signal

from .._core import timeout_error
from .outcome import RELEASED, Outcome

WORKER_STOPPED = "the worker stopped before the job finished"
LEASE_UNCONFIRMED = "the server has not confirmed the job's lease in time"
TIMED_OUT = "timed out"
_ISOLATE = "with isolate=True or --isolate, the job has a process to itself"


class ProcessEnded(Exception):
    """The process of an isolated job has ended before its handler did."""


def timed_out(timeout_ms: int | None, consequence: str = "") -> Outcome:
    error = timeout_error(timeout_ms) + (f"; {consequence}" if consequence else "")
    return Outcome("fail", {"error": error}, event=TIMED_OUT)


def abandoned(timeout_ms: int | None, stuck_timeout: float) -> Outcome:
    outcome = timed_out(timeout_ms, f"its handler had not stopped {stuck_timeout:g} s later and was abandoned")
    return _with_note(outcome, "It may still be running")


def with_leftover(outcome: Outcome, leftover: str, stuck_timeout: float) -> Outcome:
    return _with_note(outcome, f"The handler has ended, but {leftover} was still running {stuck_timeout:g} s later")


def with_stall(outcome: Outcome, seconds: float) -> Outcome:
    cause = "probably because this job or another one held the GIL"
    return _with_note(outcome, f"Its process was blocked for {seconds:.0f} s, {cause}")


def _with_note(outcome: Outcome, note: str) -> Outcome:
    """Adds a line to the error of a failure in a shared process."""
    if outcome.action != "fail":
        return outcome
    return outcome._replace(body=outcome.body | {"error": f"{outcome.body['error'].rstrip()}\n{note}; {_ISOLATE}."})


def interrupted(is_repeatable: bool, cause: str = WORKER_STOPPED) -> Outcome:
    """Returns the outcome of a job that the worker has interrupted.

    The job returns to its queue. If it has only one attempt and no `redeliver`, it may be unsafe to repeat,
    and becomes dead instead.
    """
    if is_repeatable:
        return RELEASED._replace(event=f"was interrupted, because {cause},")
    body = {"error": f"{cause}, and the job has only one attempt", "outcome": "dead"}
    return Outcome("fail", body, event="was interrupted")


def describe_exit(code: int) -> str:
    return f"exited with status {code}" if code >= 0 else f"was ended by signal {-code} ({signal.strsignal(-code)})"
