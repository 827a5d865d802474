"""Measures how long a job has waited for an unavailable server. That time does not count towards its timeout."""

import contextlib
import threading
import time
from collections.abc import Iterator

#: A request may take this long before the wait counts as an outage, in seconds.
_ANSWER_TIME_MAX = 1.0
_lock = threading.Lock()


class OutageClock:
    #: The length of the outages that are over, in seconds.
    past = 0.0
    _requests = 0
    #: The monotonic time since which no request has ended.
    _silent_since = 0.0

    def total(self) -> float:
        with _lock:
            return self._total()

    def _total(self) -> float:
        silence = time.monotonic() - self._silent_since if self._requests else 0.0
        return self.past + max(0.0, silence - _ANSWER_TIME_MAX)

    @contextlib.contextmanager
    def request(self) -> Iterator[None]:
        with _lock:
            if not self._requests:
                self._silent_since = time.monotonic()
            self._requests += 1
        try:
            yield
        finally:
            with _lock:
                self.past, self._silent_since = self._total(), time.monotonic()
                self._requests -= 1
