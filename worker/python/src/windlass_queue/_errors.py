"""The exceptions that the package raises, and those that a handler raises to choose its job's outcome."""

import calendar
import copy
import time
from email.utils import parsedate_tz
from typing import Any, Literal

from ._classification import PROXY_CODES, classify
from ._quantities import Duration, milliseconds


class WindlassError(Exception):
    """A request failed. This is the base class of the errors that the package raises for requests.

    `code` is stable across versions, and the manual's page on the HTTP API lists the server's codes. `status` is the
    HTTP status, or 0 without a response.

    - `reason` is the code, or a more precise cause such as `database_unavailable`. For a signal that its job will
      never read, it is `ended`, `timed_out`, `cancelled` or `already_signalled`.
    - `effect` is `"none"` if the request has changed nothing, or else `"unknown"`.
    - `retry` says when another try may succeed: `"soon"`, `"after_outage"`, `"after_room"` or `"never"`.
    """

    handle: Any = None
    """With the code `idempotency_key_reused`, the `Handle` of the job that has the key."""

    def __init__(self, detail: str, code: str = "", status: int = 0, retry_after: float | None = None) -> None:
        super().__init__(detail)
        self.code, self.status = code, status
        self.retry_after = retry_after
        """The delay before another try that the server asked for, in seconds, or `None`."""
        # An application's tests may raise `Unreachable` without a code.
        known_code = code or ("unreachable" if isinstance(self, Unreachable) else "")
        self.reason, self.effect, self.retry = classify(known_code, status, {})


class Unreachable(WindlassError):
    """No server confirmed the request within the timeout of the `Windlass`, which is 5 s by default.

    The request may or may not have taken effect. The package keeps no buffer, so enqueue again with the same
    `idempotency_key`.

    Some requests are not resent once they may have reached the server: `update`, `retry`, `purge`, the resets of steps
    and waits, changes by filter, `trigger_schedule`, and the deletion of a job, workflow, stream or consumer.
    """


class StoreFull(Unreachable):
    """The server has no room for new work, and has stored nothing of the request.

    The namespace has reached its quota, the disk is low, or the database takes no writes. A quota or a low disk
    raises at once, and the database only after the timeout of the `Windlass`. If an earlier try may have been stored,
    a plain `Unreachable` is raised instead.

    If it leaves a handler, the job is snoozed for a quarter of its age, between 5 s and 10 minutes, and uses no
    attempt. The attempt fails instead if the job has `max_attempts=1`, or if the handler has enqueued other jobs since
    its last step, because it would enqueue them again. Jobs with an `idempotency_key` do not count once the run has
    repeated a key of their kind, so a fan-out with stable keys uses only one attempt.

    The same applies if it is the cause of your own error, as in `raise ExportError() from full`, but not if that error
    chooses an outcome, as `Dead` and `Retry` do.
    """

    def __init__(
        self, detail: str, code: str = "store_full", status: int = 503, retry_after: float | None = None
    ) -> None:
        super().__init__(detail, code, status, retry_after)
        self.handles: list[Any] = []
        """One entry for each job that the call had read, in order: its `Handle` if it was enqueued, or else `None`."""


class QueueFull(WindlassError):
    """A queue has reached a length limit, and has refused the request. The package does not retry it.

    ```python
    from windlass_queue import QueueFull

    def try_to_send(order: int) -> bool:
        try:
            send_receipt.enqueue(order, "ada@example.org")
        except QueueFull as full:
            print(f"{full.queue} has reached its {full.limit} of {full.max}")
            return False
        return True
    ```

    `limit` is `"max_length"` or `"max_bytes"`, and `max` is its value. A single job over `max_bytes` raises
    `WindlassError` with the code `too_large` instead. With `tx`, nothing is raised, and the row waits in the outbox
    until the queue has room. If the error leaves a handler, the job is snoozed as for `StoreFull`.
    """

    def __init__(
        self, detail: str, queue: str = "", limit: str = "", max: int = 0, retry_after: float | None = None
    ) -> None:
        super().__init__(detail, "queue_full", 429, retry_after)
        self.queue = queue
        """The name of the full queue."""
        self.limit, self.max = limit, max
        self.handles: list[Any] = []
        """One entry for each job that the call had read, in order: its `Handle` if it was enqueued, or else `None`."""


class ResultGone(WindlassError):
    """The server no longer has the job or its result, or could not store the result.

    To keep results longer, set the option `retention`. A job without a return type succeeds without its result if
    that is over 1 MiB or would not arrive equal.

    By default, a queue stores its finished jobs for a day, up to 256 MiB and while the server has room.
    """


class JobFailed(WindlassError):
    """The job ended without success. `state` is `dead`, `cancelled` or `expired`, and `reason` is its last error."""

    def __init__(self, detail: str, state: str = "", reason: str = "") -> None:
        super().__init__(detail, "job_failed")
        self.state, self.reason = state, reason


class WorkflowFailed(JobFailed):
    """A node of a workflow has no result. `node` is the cause, and its `state` is `dead`, `cancelled` or `skipped`."""

    def __init__(self, detail: str, state: str = "", reason: str = "", node: str = "") -> None:
        super().__init__(detail, state, reason)
        self.code, self.node = "workflow_failed", node


class Suspended(BaseException):
    """Ends a run of a handler whose job waits or has been cancelled, or whose worker stops before a step.

    It is a `BaseException`, so `finally` blocks run and `except Exception` does not catch it. `around` hooks and spans
    see a normal end. Like `KeyboardInterrupt`, it must be raised again if it is caught. A handler that swallows it is
    logged as an error, and can run no further step.
    """


class Dead(Exception):
    """Raised by a handler to fail the job permanently, without further attempts, as in `raise Dead("why")`."""


class StepFailed(Dead):
    """The last try of a `Job.try_step` has failed. Unless the handler catches this, the job is dead.

    `name` is the name of the step, and `error` is its last error, as in `ValueError: text`.
    """

    def __init__(self, detail: str, name: str = "", error: str = "") -> None:
        super().__init__(detail)
        self.name, self.error = name, error


class ChildFailed(WorkflowFailed, Dead):
    """The jobs of a `Job.run_all` have no results. Unless the handler catches this, the job is dead.

    Every later run raises it too, until `Handle.reset_wait` lets the jobs run again.
    """

    def __init__(
        self,
        detail: str,
        cause: Literal["dead", "cancelled", "deadline"] = "cancelled",
        job_id: str | None = None,
        error: str = "",
    ) -> None:
        super().__init__(detail, "dead" if cause == "dead" else "cancelled", error)
        self.cause = cause
        """`dead` or `cancelled`, or `deadline` after the `timeout`."""
        self.job_id = job_id
        """With `on="first_failure"`, the id of the child that has failed first. Otherwise it is `None`."""
        self.error = error
        """The error of a dead child, or else a description of the cause."""


class ValueNotSaved(Dead):
    """The step `name` has run, but its value could not be saved, for example because it is over 4 MiB.

    Every later run raises this too, and does not repeat the step. Unless the handler catches it, the job is dead.
    """

    def __init__(self, detail: str, name: str = "") -> None:
        super().__init__(detail)
        self.name = name


class Retry(Exception):
    """Raised by a handler to fail the attempt, as in `raise Retry(after=30)`. This uses an attempt."""

    def __init__(self, reason: str = "the handler asked for a retry", *, after: Duration | None = None) -> None:
        """`reason` becomes the attempt's error. `after` replaces the job's backoff; a number is in seconds."""
        if not isinstance(reason, str):
            raise TypeError("the reason must be a string; for a delay, write Retry(after=...)")
        super().__init__(reason)
        self.after_ms = None if after is None else milliseconds(after, "after", clamp=True)


class Snooze(Exception):
    """Raised by a handler to run the job again later without using an attempt, as in `raise Snooze("5m")`."""

    def __init__(self, delay: Duration) -> None:
        """`delay` is the time until the job is due again. A number is in seconds."""
        super().__init__(delay)
        self.delay_ms = milliseconds(delay, "delay", clamp=True)


class Throttle(Snooze):
    """Like `Snooze`, but the job's whole group starts no jobs for that time, as in `raise Throttle(30)`.

    Use it when a service rate-limits a customer. A throttle lasts at most a day, and a job without a group is only
    snoozed. A delay of zero or less counts as one second, because the service would be called again without a pause.

    `Job.throttles` counts the throttles. With `raise Throttle(30) from error`, the job's history shows the error.
    """

    def __init__(self, delay: Duration | None) -> None:
        """`delay` is a `Duration`, or the text of `Retry-After`. `None`, as for a missing header, is one second."""
        if isinstance(delay, str) and (date := parsedate_tz(delay)):
            delay = calendar.timegm(date[:6]) - (date[9] or 0) - time.time()
        super().__init__(0 if delay is None else delay)
        self.delay_ms = self.delay_ms or 1_000


def in_doubt(error: WindlassError) -> WindlassError:
    """Returns the error to raise if an earlier try of the same request may have taken effect."""
    if isinstance(error, StoreFull):
        detail = f"an earlier try was not confirmed and may have taken effect; the last was refused ({error})"
        doubtful: WindlassError = Unreachable(detail, error.code, error.status, error.retry_after)
    else:
        doubtful = copy.copy(error)
    doubtful.reason, doubtful.effect, doubtful.retry = error.reason, "unknown", error.retry
    return doubtful


def is_transient(error: WindlassError) -> bool:
    """Whether to repeat the request. A queue may stay full, and `timeout` is the regular end of a long poll."""
    return error.retry != "never" and error.code not in ("queue_full", "timeout")


def is_outage(error: WindlassError) -> bool:
    """Whether the error is transient, and ends without anyone making room."""
    return is_transient(error) and error.retry != "after_room"


def is_from_proxy(error: WindlassError) -> bool:
    """Whether the response lacks the server's format, and so says nothing about the request."""
    return error.code in PROXY_CODES


def malformed(problem: str, status: int = 200) -> WindlassError:
    return WindlassError(f"{problem}; check the URL of the server", "malformed_response", status)


class ignoring:
    """Suppresses a `WindlassError` with this code or reason."""

    def __init__(self, code: str) -> None:
        self._code = code

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: object, _traceback: object) -> bool:
        return isinstance(error, WindlassError) and self._code in (error.code, error.reason)
