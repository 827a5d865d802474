"""Records the jobs that a handler has enqueued, and that could not be sent after its commit.

The handler gets no exception for those, so its own job becomes dead instead.
"""

from collections.abc import Sequence
from contextvars import ContextVar

from .._errors import Dead

#: The descriptions of the unsent jobs of the running handler.
unsent_jobs: ContextVar[list[str]] = ContextVar("windlass_unsent")


def unsent_error(unsent: Sequence[str]) -> Dead:
    """A retry would either repeat the committed transaction, or skip it and succeed without the unsent jobs."""
    more = f"; the log names {len(unsent) - 1} more" if len(unsent) > 1 else ""
    return Dead(f"the handler has committed its transaction, but {unsent[0]}{more}")
