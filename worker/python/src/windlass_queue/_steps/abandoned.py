"""Cancels the children of the calls of `run_all` that the handler has cancelled.

A task is also cancelled when its attempt fails or its run ends, and the next run then still needs the children. A
cancellation is therefore only noted at first, and is sent once the handler has gone on.
"""

import asyncio
import contextlib
import dataclasses
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import TypeVar

from .._core import has_event_loop, offload, start_thread
from .._errors import WindlassError, ignoring
from .._transport import persist
from .branches import Branch, current_branch, is_aborting_group
from .caught import CaughtFailures
from .run import Run
from .table import Key, StepTable
from .tasks import tasks_of

T = TypeVar("T")

#: After this many seconds, a handler that has begun no step or wait counts as having gone on.
_DELAY = 1.0


@dataclasses.dataclass(eq=False)
class ChildrenCall:
    """One call of `run_all`."""

    key: Key
    #: Held during the requests that start and cancel the batch. Their threads outlive a cancelled task.
    lock: threading.Lock = dataclasses.field(default_factory=threading.Lock)
    #: The branches that the handler had when it cancelled the call. It is empty until then.
    branches: set[Branch] = dataclasses.field(default_factory=set)
    #: Whether a step has failed beside the call. The handler's next steps may only clean up before it raises that
    #: error, so the children are cancelled only before a suspension or the end of a turn.
    follows_failure: bool = False

    def start(self, request: Callable[[], T]) -> T:
        """Sends the request that starts the batch, unless a cancellation may have overtaken it."""
        with self.lock:
            if self.branches:
                raise asyncio.CancelledError
            return request()

    def is_unwinding(self) -> bool:
        """Whether an exception may have caused the cancellation, and has not left its task group yet."""
        return any(map(is_aborting_group, self.branches))


class AbandonedChildren:
    def __init__(self, run: Run, table: StepTable, caught: CaughtFailures) -> None:
        self._run, self._table, self._caught = run, table, caught
        #: The cancelled calls whose request has not been confirmed.
        self._unsent: dict[Key, ChildrenCall] = {}

    @contextlib.contextmanager
    def watching(self, key: Key) -> Iterator[ChildrenCall]:
        """Surrounds a call of `run_all`. A call that repeats a cancelled one needs its children again."""
        self._unsent.pop(key, None)
        failures = self._caught.total
        try:
            yield (call := ChildrenCall(key))
        except asyncio.CancelledError:
            if not self._is_run_over():
                call.branches = tasks_of(self._run.job) | {current_branch()}
                call.follows_failure = self._caught.total > failures
                self._unsent[key] = call
                if not call.follows_failure:
                    self._send_later(call)
            raise

    async def go_on(self, *, may_end_turn: bool = False) -> None:
        """Call it before new work of the handler."""
        due = (it for it in self._unsent.copy().values() if may_end_turn or not it.follows_failure)
        if calls := [it for it in due if not it.is_unwinding()]:
            await offload(lambda: [*map(self._send, calls)])

    def send_all(self) -> None:
        """Call it before a request that may suspend the job, because a cancellation needs the lease."""
        for call in self._unsent.copy().values():
            self._send(call)

    def _send_later(self, call: ChildrenCall) -> None:
        def send() -> None:
            # After an error the call stays unsent, so the handler's next step or wait tries again.
            with contextlib.suppress(WindlassError):
                self._send(call)

        def check() -> None:
            if self._unsent.get(call.key) is not call or self._is_run_over():
                return
            if call.is_unwinding():
                self._send_later(call)
            else:
                start_thread("children", send)

        # A blocking call is cancelled only by the end of its turn, whose save follows at once.
        if has_event_loop():
            asyncio.get_running_loop().call_later(_DELAY, check)

    def _send(self, call: ChildrenCall) -> None:
        job, key = self._run.job, call.key
        with call.lock:
            if self._unsent.get(key) is not call or self._is_run_over():
                return
            if not self._table.end_of(key):
                # The handler's next request reports a lost lease.
                with ignoring("stale_lease"):
                    persist(job, partial(job.flows.cancel_children, job, key.name))
            self._unsent.pop(key, None)

    def _is_run_over(self) -> bool:
        run, job = self._run, self._run.job
        return bool(run.ending or run.error or run.is_closed or job.stop.is_set() or job.has_returned)
