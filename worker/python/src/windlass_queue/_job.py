"""Defines a running job as its handler sees it."""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from datetime import datetime, timezone
from typing import Any

from ._attempt_log import AttemptLog, log_entry

#: The server's limit for a progress message.
_PROGRESS_BYTES_MAX = 512

#: The jobs of the handler that is running in this context, and whether it is a handler for many jobs.
running: ContextVar[tuple[Sequence[Job], bool]] = ContextVar("windlass_running")


class Job:
    """One attempt of a job. It is built from an entry of the response to `POST /fetch`."""

    def __init__(self, delivery: Mapping[str, Any]) -> None:
        self.id: str = delivery["id"]
        self.queue: str = delivery["queue"]
        #: The kind. For a message it is the topic.
        self.kind: str = delivery["kind"]
        #: The payload as plain JSON values.
        self.payload: Any = delivery["payload"]
        #: The number of this attempt, starting at 1.
        self.attempt: int = delivery["attempt"]
        self.max_attempts: int = delivery["max_attempts"]
        self.tags: list[str] = delivery["tags"]
        self.headers: dict[str, str] = delivery["headers"]
        #: Set when the handler should stop: the job was cancelled, timed out, lost its lease or was released.
        self.stop = threading.Event()
        self._delivery = delivery
        self._log = AttemptLog()
        self._progress: tuple[int, str] | None = None

    def __repr__(self) -> str:
        return f"<Job {self.id} ({self.kind}), attempt {self.attempt} of {self.max_attempts}>"

    @property
    def group(self) -> str | None:
        return self.headers.get("windlass-group")

    @property
    def token(self) -> tuple[int, int]:
        """The fencing token, which increases with every delivery of the job."""
        return self._delivery["token"]["epoch"], self._delivery["token"]["delivery"]

    @property
    def enqueued_at(self) -> datetime:
        return datetime.fromtimestamp(self._delivery["enqueued_at"] / 1000, timezone.utc)

    def log(self, message: object) -> None:
        """Adds a line with the current time and the level `INFO` to the log of this attempt.

        If the attempt fails, the last 4 KiB of that log are stored with its error. The line goes nowhere else.
        """
        self._log.add(log_entry("INFO", safe_text(message)))

    def progress(self, percent: float, message: str = "") -> None:
        """Reports progress from 0 to 100. It never blocks: the worker sends the latest value in the background."""
        try:
            percent = int(min(max(percent, 0), 100))
        except (TypeError, ValueError):
            percent = 0  # A wrong progress value must not fail the attempt.
        self._progress = percent, safe_text(message).encode()[:_PROGRESS_BYTES_MAX].decode(errors="ignore")


def current_jobs() -> Sequence[Job]:
    """Returns the jobs of the running handler, in the order of its items. Raises `LookupError` outside a handler."""
    try:
        return running.get()[0]
    except LookupError:
        raise LookupError("no job is running; the function was not called by a worker") from None


def current_job() -> Job:
    """Returns the job of the running handler. Raises `LookupError` outside a handler and in a handler for many jobs."""
    jobs = current_jobs()
    if running.get()[1]:
        raise LookupError("a handler for many jobs is running; use current_jobs() instead of current_job()")
    return jobs[0]


def safe_text(value: object) -> str:
    """Converts any value to valid Unicode text, with lone surrogates escaped. It never raises."""
    try:
        return str(value).encode("utf-8", "backslashreplace").decode()
    except Exception:  # noqa: BLE001
        return f"a {type(value).__name__} that cannot be shown"
