"""Measures how long jobs cannot run because another job holds the GIL or blocks the event loop.

That time does not count towards their timeouts. The job that causes it gets no extra time.
"""

import asyncio
import contextlib
import threading
import time
from collections.abc import Sequence

from .._core import log
from .call import Call
from .stacks import stack_of
from .status import SharedStatus

#: If the control thread has not run for this many seconds, the whole process counts as blocked.
STALL_MIN = 0.5
#: The event loop counts as blocked once it has kept coroutines from running for this many seconds.
BLOCKED_MIN = 3.0


class Stalls:
    """Detects a blocked process or event loop. The worker's control thread calls `tick`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, status: SharedStatus | None) -> None:
        self._loop, self._status = loop, status
        #: When `tick` last ran, and the total length of the stalls until then.
        self._state = time.monotonic(), 0.0
        self._is_probing = False
        self._loop_thread, self._silence = threading.get_native_id(), 0.0

    @property
    def is_blocked(self) -> bool:
        return self._is_probing and self._silence >= BLOCKED_MIN

    def total(self) -> float:
        """Returns how long the whole process has been blocked so far, in seconds. Any thread may call it."""
        ticked_at, past = self._state
        gap = time.monotonic() - ticked_at
        return past + (gap if gap > STALL_MIN else 0)

    def tick(self, calls: Sequence[Call]) -> None:
        now = time.monotonic()
        # A longer gap between ticks means that the GIL was held. The supervisor measures that time, so it is
        # not counted here.
        elapsed, self._state = min(now - self._state[0], STALL_MIN), (now, self.total())
        if self._status is not None:
            self._status.ticked_at = now
        coroutines = [call for call in calls if call.task is not None]
        if self._is_probing:
            self._credit(coroutines, elapsed)
            was_blocked, self._silence = self.is_blocked, self._silence + elapsed
            if self.is_blocked and not was_blocked:
                advice = "use a def handler or asyncio.to_thread for this code"
                log.warning(
                    "the event loop is blocked, so the worker takes no jobs; %s:\n%s",
                    advice,
                    stack_of(self._loop_thread),
                )
        elif not all(call.needs_thread for call in calls):
            self._silence, self._is_probing = 0.0, True
            with contextlib.suppress(RuntimeError):  # The application has closed the loop.
                self._loop.call_soon_threadsafe(setattr, self, "_is_probing", False)

    def _credit(self, coroutines: Sequence[Call], elapsed: float) -> None:
        """Extends the timeouts of the coroutines that another job has kept from running since the last tick."""
        task = asyncio.current_task(self._loop) if coroutines else None
        blocker = next((call for call in coroutines if task is not None and call.owns(task)), None)
        if blocker is not None:
            for job in (job for call in coroutines if call is not blocker for job in call.jobs):
                job.loop_wait += elapsed
