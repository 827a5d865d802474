"""Converts what a handler returned or raised into a report for the server."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any, Literal, NamedTuple

from .._client import RESULT_NOT_KEPT
from .._core import (
    Fate,
    RunningJob,
    Unset,
    class_path,
    encode_json,
    encode_marked,
    is_from_subprocess,
    loads_marked,
    log,
    room_delay_ms,
    safe_text,
    unwrapped,
    waits_for_room,
    warn_once,
    with_member,
    without_none,
)
from .._declarations import Handler
from .._errors import Dead, Retry, Snooze, Throttle
from .._steps import encode_or_convert, find_unfinished, module_of

#: The server's limit for a result.
_RESULT_BYTES_MAX = 1024 * 1024
#: The limits for the first line of an error and for its traceback.
_SUMMARY_CHARACTERS_MAX, _TRACE_CHARACTERS_MAX = 4_000, 8_000
#: This many characters at the end of an error are kept even if the error is shortened later.
_CLASS_DISTANCE_MAX = 1_000


#: Marks a log record about a failed attempt, as its `extra`. `sentry.capture` reports that failure itself,
#: and drops the event for the record.
OF_ATTEMPT = {"windlass_attempt": True}
#: The fates of a job whose attempt has failed.
FAILURES: tuple[Fate, ...] = ("retried", "dead")
#: The modules that call a handler. Their frames are removed from the start of a traceback.
_CALLERS = ("windlass_queue", "contextlib", "asyncio", "concurrent", "asgiref")


class Outcome(NamedTuple):
    """How an attempt ended."""

    #: The last segment of the route that takes the report. A suspended job has no lease, and needs no report.
    action: Literal["ack", "fail", "snooze", "release", "suspended"]
    #: The body of the report, without the lease.
    body: dict[str, Any]
    #: The exception that the handler raised or returned.
    error: BaseException | None = None
    #: Whether a subprocess has caused the failure.
    is_from_subprocess: bool = False
    #: The result as JSON that also has the defaults of unset fields, with marks. If it is not empty, it is
    #: sent instead of the result in `body`.
    full_result: bytes = b""
    #: How the worker has ended the attempt, in the words of the log, such as `timed out`. It is empty if the
    #: outcome is the handler's own.
    event: str = ""
    #: Whether the job is dead if the server refuses its result.
    needs_result: bool = False
    #: Set by `decide`.
    fate: Fate | None = None

    def encode(self, **members: Any) -> bytes:
        """Returns the JSON of the body with further members."""
        if not self.full_result:
            return encode_json(self.body | members)
        return with_member(members, b"result", self.full_result)

    def with_log_of(self, job: RunningJob) -> Outcome:
        """Appends the job's log lines to the error of a failure."""
        if self.action != "fail":
            return self
        return self._replace(body=self.body | {"error": job.log.append_to(self.body["error"])})

    def with_note(self, note: str) -> Outcome:
        """Adds a note to the first line of a failure's error, or to the reason of a snooze."""
        if not note or self.body.get("outcome") == "dead":
            return self
        first, newline, rest = self.body.get(name := "error" if self.action == "fail" else "reason", "").partition("\n")
        return self._replace(body=self.body | {name: f"{first} ({note}){newline}{rest}" if first else note})

    def fallback(self, refusal: str) -> Outcome | None:
        """Returns a simpler report to send after the server has refused this one, if there is any."""
        if "result" in self.body:
            return _without_result(refusal, self.needs_result)
        essential = {name: it for name, it in self.body.items() if name in ("outcome", "delay_ms", "throttle")}
        if essential != self.body:
            return Outcome(self.action, essential)
        return RELEASED if self.action == "snooze" else None


RELEASED = Outcome("release", {})
SUSPENDED = Outcome("suspended", {})
#: The outcome of a handler that was asked to stop. The server knows the reason, and records the job as
#: cancelled or timed out.
STOPPED = Outcome("fail", {"error": "the handler was stopped"})
SUCCEEDED = Outcome("ack", {})


def success(job: RunningJob, result: Any, handler: Handler) -> Outcome:
    """Returns the outcome of a handler that has returned `result`.

    If the result cannot be stored, the job succeeds only if nothing depends on the result.
    """
    is_declared = handler.declares_result()
    if result is None and not is_declared:
        return SUCCEEDED
    needs_result = is_declared or "windlass-workflow" in job.headers
    try:
        plain, unset, size = encode_or_convert(
            result,
            partial(_with_size, handler.encode_result),
            partial(_with_size, handler.convert_result or handler.encode_result),
            partial(warn_once, job.kind, "%s: the result was converted: %s"),
        )
        if plain is None:
            return SUCCEEDED
        if size <= _RESULT_BYTES_MAX:
            full = encode_marked(plain, unset) if unset else b""
            if 0 < len(full) <= _RESULT_BYTES_MAX:
                return Outcome("ack", {"result": loads_marked(full)}, full_result=full, needs_result=needs_result)
            return Outcome("ack", {"result": plain}, needs_result=needs_result)
        problem = f"it has {size} bytes, and the limit is {_RESULT_BYTES_MAX}"
    except Exception as error:  # noqa: BLE001  A custom serialiser can raise anything.
        if (work := find_unfinished(result)) is not None:
            return failure(job, TypeError(f"the result of {job.kind} is or contains {work}"))
        problem = safe_text(error)
    if not needs_result:
        log.warning("%s succeeded, but %s: %s", job, RESULT_NOT_KEPT, problem)
    return _without_result(problem, needs_result)


def _with_size(encode: Callable[[Any], tuple[Any, Unset]], result: Any) -> tuple[Any, Unset, int]:
    plain, unset = encode(result)
    return plain, unset, len(encode_json(plain))


def _without_result(problem: str, needs_result: bool) -> Outcome:
    if needs_result:
        # An automatic retry would repeat the work, and probably return the same result.
        error = f"the handler has finished, but its result cannot be stored: {problem}"[:_SUMMARY_CHARACTERS_MAX]
        return Outcome("fail", {"error": error, "outcome": "dead"}, Dead(error))
    return Outcome("ack", {"note": f"{RESULT_NOT_KEPT}: {problem}"[:_SUMMARY_CHARACTERS_MAX]})


def outcomes_of(jobs: list[RunningJob], error: BaseException) -> dict[RunningJob, Outcome]:
    """Returns the outcome that an exception of their handler gives to each of `jobs`."""
    error = unwrapped(error)
    waiting = [job for job in jobs if waits_for_room(job, error)]
    outcomes = {
        job: Outcome("snooze", {"delay_ms": room_delay_ms(job), "reason": _summary(error)}, error) for job in waiting
    }
    if others := [job for job in jobs if job not in outcomes]:
        outcomes.update(dict.fromkeys(others, failure(others[0], error)))
    return outcomes


def _summary(error: BaseException | None) -> str:
    return "" if error is None else f"{type(error).__name__}: {safe_text(error)[:_SUMMARY_CHARACTERS_MAX]}"


def failure(job: RunningJob, error: BaseException) -> Outcome:
    """Returns the outcome that an exception gives to a job.

    It also removes the frames before the application's code from the exception's traceback.
    """
    if isinstance(error, Snooze):
        more = {"throttle": isinstance(error, Throttle) or None, "reason": _summary(error.__cause__) or None}
        return Outcome("snooze", without_none({"delay_ms": error.delay_ms, **more}), error)
    while (trace := error.__traceback__) and trace.tb_next and module_of(trace.tb_frame).partition(".")[0] in _CALLERS:
        BaseException.with_traceback(error, trace.tb_next)
    if isinstance(error, asyncio.CancelledError) and job.stop.is_set():
        return STOPPED._replace(error=error)
    message = safe_text(error)[:_SUMMARY_CHARACTERS_MAX]
    if isinstance(error, Dead):
        return Outcome("fail", {"error": message, "outcome": "dead"}, error)
    if isinstance(error, Retry):
        return Outcome("fail", without_none({"error": message, "retry_in_ms": error.after_ms}), error)
    # Lists of jobs show only the first line of the error.
    return Outcome("fail", {"error": f"{_summary(error)}\n\n{_trace(error)}"}, error, is_from_subprocess(error))


def _trace(error: BaseException) -> str:
    """Returns the end of the traceback.

    Its last lines always name the exception's class with its module, because Django's task results read it
    from there.
    """
    trace = safe_text("".join(traceback.format_exception(error, limit=-20)))[-_TRACE_CHARACTERS_MAX:]
    path, end = safe_text(class_path(error)), trace[-_CLASS_DISTANCE_MAX:]
    is_named = "." not in path or f"\n{path}:" in end or f"\n{path}\n" in end
    return trace if is_named else f"{trace}{path}: (see above)\n"
