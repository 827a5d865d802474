"""Enqueues jobs one after the other with the Python library, and measures the longest pause."""

import contextlib
import threading
import time

from windlass_queue import Windlass, WindlassError

QUEUE = "pauses"
_INTERVAL = 0.02


class Producer:
    def __init__(self, urls: list[str]) -> None:
        @Windlass(",".join(urls)).job(kind="tick", queue=QUEUE)
        def tick() -> None: ...

        self._enqueue, self._stopped = tick.enqueue, threading.Event()
        self._confirmed_at, self._longest = time.monotonic(), 0.0
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while not self._stopped.wait(_INTERVAL):
            with contextlib.suppress(WindlassError):
                self._enqueue()
                self._longest, self._confirmed_at = self.longest_pause(), time.monotonic()

    def longest_pause(self) -> float:
        """Returns the longest time between two confirmations so far, in seconds."""
        return max(self._longest, time.monotonic() - self._confirmed_at)

    def stop(self) -> None:
        self._stopped.set()
