"""Defines the handler for `logging` that adds records to the log lines of the running attempt."""

import logging

from .._core import log_entry, running, safe_text


class AttemptLogHandler(logging.Handler):
    """Keeps the records that are logged inside a job's handler with its attempt, like `Job.log`.

    Add it to a logger, such as the root logger. It ignores records from outside a handler. In a handler for many jobs,
    each job gets the record. Everyone who may read a job can read these lines, so leave out loggers that show secrets.

    Django's `LOGGING` can name it as `windlass_queue.AttemptLogHandler`. Hooks, spans and the test helpers see a job's
    error without the lines.
    """

    def emit(self, record: logging.LogRecord) -> None:
        """Adds the formatted record to the log of each job that the calling handler runs."""
        jobs = running.get()
        # Skip the worker's own records, because its record of a failure would only repeat the error.
        if not jobs or record.name == "windlass":
            return
        try:
            level = "WARN" if record.levelname == "WARNING" else record.levelname
            entry = log_entry(level, safe_text(self.format(record)))
        except Exception:  # noqa: BLE001  Like every handler, it reports a wrong format instead of raising.
            self.handleError(record)
            return
        for job in jobs:
            job.add_log(entry)
