"""The exceptions that the package raises, and those that a handler raises to choose its job's outcome."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ._quantities import Duration, milliseconds

if TYPE_CHECKING:
    from ._handle import Handle


class WindlassError(Exception):
    """A request failed. `code` is stable across versions. `status` is the HTTP status, or 0 without a response."""

    def __init__(self, detail: str, code: str = "", status: int = 0, retry_after: float | None = None) -> None:
        super().__init__(detail)
        self.code, self.status = code, status
        #: The delay before another try that the server asked for, in seconds.
        self.retry_after = retry_after


class Unreachable(WindlassError):
    """No server confirmed the request in time. The request may or may not have taken effect."""

    #: Whether the last try failed before it had a connection, so that it cannot have taken effect.
    _is_unsent = False


class StoreFull(Unreachable):
    """The server has no room for new work, and has stored nothing of the request.

    The namespace has reached its quota, the disk is low, or the database takes no writes. This is a subclass of
    `Unreachable` only because earlier versions raised that.
    """

    #: Whether the cause is an unavailable database, which ends without anyone making room.
    _is_outage = False

    def __init__(
        self, detail: str, code: str = "store_full", status: int = 503, retry_after: float | None = None
    ) -> None:
        super().__init__(detail, code, status, retry_after)
        #: One entry for each job that the call had read: its handle if it was enqueued, and otherwise `None`.
        self.handles: list[Handle[Any] | None] = []


def in_doubt(refusal: StoreFull) -> Unreachable:
    """Returns the error for a refusal that follows a try which may have taken effect."""
    detail = f"an earlier try was not confirmed, and the last was refused ({refusal})"
    return Unreachable(detail, refusal.code, refusal.status, refusal.retry_after)


class QueueFull(WindlassError):
    """A queue has reached a length limit, and has refused the request. The package does not retry it."""

    def __init__(
        self, detail: str, queue: str = "", limit: str = "", max: int = 0, retry_after: float | None = None
    ) -> None:
        super().__init__(detail, "queue_full", 429, retry_after)
        self.queue = queue
        #: The name of the limit, `max_length` or `max_bytes`, and its value.
        self.limit, self.max = limit, max
        #: One entry for each job that the call had read: its handle if it was enqueued, and otherwise `None`.
        self.handles: list[Handle[Any] | None] = []


class ResultGone(WindlassError):
    """The server does not have the job's result."""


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

    Like `KeyboardInterrupt`, it must be raised again if it is caught.
    """


class Dead(Exception):
    """Raised by a handler to fail the job permanently, without further attempts."""


class StepFailed(Dead):
    """The last try of a `try_step` has failed. Unless the handler catches this, the job is dead."""

    def __init__(self, detail: str, name: str = "", error: str = "") -> None:
        super().__init__(detail)
        #: The name of the step, and its last error as in `ValueError: text`.
        self.name, self.error = name, error


class Retry(Exception):
    """Raised by a handler to fail the attempt. `after` replaces the job's backoff for the next attempt."""

    def __init__(self, reason: str = "the handler asked for a retry", *, after: Duration | None = None) -> None:
        if not isinstance(reason, str):
            raise TypeError(f"the reason must be a string; for a delay, write Retry(after={reason!r})")
        super().__init__(reason)
        self.after_ms = None if after is None else milliseconds(after, "after", clamp=True)


class Snooze(Exception):
    """Raised by a handler to run the job again after `delay`, without using an attempt."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay_ms = milliseconds(delay, "delay", clamp=True)


class Throttle(Snooze):
    """Like `Snooze`, but also pauses the job's whole group. Use it when a service rate-limits a customer."""
