"""Waits for the end of a job or workflow, also across outages of the server."""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, TypeVar

from .._core import in_thread, waiting_for_result
from .._errors import ResultGone, WindlassError, is_transient
from .._quantities import Duration, seconds

T = TypeVar("T")
View = dict[str, Any]

#: The first and the longest interval between two polls, in seconds.
_INTERVAL_MIN, _INTERVAL_MAX = 0.005, 0.5


class Polling:
    """One wait. Each poll gets the remaining seconds, and returns `None` unless the subject has ended.

    `describe` returns the subject's state for the message of a timeout. If `may_arrive`, `not_found` is no error.
    """

    def __init__(
        self, subject: str, timeout: Duration | None, describe: Callable[[], str], may_arrive: bool = False
    ) -> None:
        self._subject, self._describe, self._may_arrive = subject, describe, may_arrive
        self._timeout = math.inf if timeout is None else seconds(timeout, "timeout", clamp=True)
        self._deadline, self._cause = time.monotonic() + self._timeout, ""

    def run(self, poll: Callable[[float], View | None]) -> View:
        with waiting_for_result():
            for pause in self._pauses():
                time.sleep(pause)
                with self._tolerating_outages():
                    if (view := poll(_until(self._deadline))) is not None:
                        return view
        raise self._timed_out()

    async def arun(self, poll: Callable[[float], Awaitable[View | None]]) -> View:
        with waiting_for_result():
            for pause in self._pauses():
                await asyncio.sleep(pause)
                with self._tolerating_outages():
                    if (view := await poll(_until(self._deadline))) is not None:
                        return view
        raise await in_thread(self._timed_out)

    def _pauses(self) -> Iterator[float]:
        interval, polled_at = _INTERVAL_MIN, time.monotonic()
        yield 0
        while _until(self._deadline):
            interval = min(interval * 1.5, _INTERVAL_MAX)
            polled_at = max(polled_at + interval, time.monotonic())
            yield _until(min(polled_at, self._deadline))

    @contextlib.contextmanager
    def _tolerating_outages(self) -> Iterator[None]:
        self._cause = ""
        try:
            yield
        except WindlassError as error:
            if error.code == "not_found" and not (self._may_arrive or is_transient(error)):
                raise gone(f"the server has no {self._subject.removeprefix('the ')}") from None
            if error.code != "not_found" and not is_transient(error):
                raise
            self._cause = f": {error}"

    def _timed_out(self) -> TimeoutError:
        with contextlib.suppress(WindlassError):
            self._cause = self._cause or self._describe()
        return TimeoutError(f"{self._subject} has not ended within {self._timeout:g} s{self._cause}")


def from_view(of: type[T], view: Mapping[str, Any], **converted: Any) -> T:
    """Creates a dataclass from the members of the same names in a response, and the `converted` ones."""
    return of(**{name: view[name] for name in view.keys() & of.__annotations__.keys()} | converted)


def describe_state(view: Mapping[str, Any]) -> str:
    """Returns the state of a job or node, with its reason if it has one."""
    return ": ".join(filter(None, (view["state"], view["reason"])))


def gone(problem: str) -> ResultGone:
    return ResultGone(f'{problem}; to keep it for longer, set an option such as retention="7d"', "result_gone")


def _until(deadline: float) -> float:
    return max(0.0, deadline - time.monotonic())
