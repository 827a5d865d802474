"""The retry loop that all requests use."""

import asyncio
import dataclasses
import math
import random
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .._core import log
from .._errors import Unreachable, WindlassError, in_doubt, is_transient

T = TypeVar("T")

#: The longest backoff, in seconds. A restarted server waits only one lease for its workers.
PAUSE_MAX = 0.5


@dataclasses.dataclass
class Retries:
    """The tries of one request. A loop whose request changes between tries calls `pause_after` itself."""

    may_repeat: Callable[[WindlassError], bool] = is_transient
    #: The monotonic time after which no try begins.
    deadline: float = math.inf
    nodes: int = 1
    #: Logged at the second failure. The first may only be an idle connection that was closed.
    warning: str = ""
    failures: int = 0
    _may_have_effect: bool = False

    def run(self, request: Callable[[], T]) -> T:
        while True:
            try:
                return request()
            except WindlassError as error:
                time.sleep(self.pause_after(error))

    async def arun(self, request: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await request()
            except WindlassError as error:
                await asyncio.sleep(self.pause_after(error))

    def pause_after(self, error: WindlassError) -> float:
        """Returns the seconds until the next try, or raises the error."""
        self.failures += 1
        backoff = min(0.05 * 2 ** min(self.failures - self.nodes, 8), PAUSE_MAX) * random.uniform(0.5, 1)
        # `Retry-After` is at least a second, and a hand-over between nodes takes much less.
        advised = None if error.code == "unavailable" else error.retry_after
        pause = advised or (0 if self.failures <= self.nodes else backoff)
        # Each node gets a short try, even if another has used up the time.
        has_other_node = isinstance(error, Unreachable) and self.failures < self.nodes and not pause
        if not self.may_repeat(error) or (time.monotonic() + pause >= self.deadline and not has_other_node):
            raise in_doubt(error) if self._may_have_effect and error.effect == "none" else error
        self._may_have_effect |= error.effect != "none"
        if self.failures == 2 and self.warning:
            log.warning("%s (%s); retrying", self.warning, error)
        # Workers have no deadline, and a long `Retry-After` of a proxy would outlast their leases.
        return min(pause, 2 * PAUSE_MAX) if self.deadline == math.inf else pause
