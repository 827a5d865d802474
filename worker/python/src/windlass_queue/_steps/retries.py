"""Runs `try_step`: a step that has retries of its own, and whose last error is saved."""

import secrets
import shlex
import time
from collections.abc import Callable
from typing import Any

from .._core import is_snooze, log, pause, safe_text, unwrapped
from .._errors import Dead, Retry, StepFailed
from .._quantities import Duration, milliseconds
from .._values import check_function
from .calls import StepCall
from .engine import TURN_POLL, Steps
from .table import FAILED, Key

#: Doubling stops here. A longer delay that the handler has asked for is kept.
_BACKOFF_MS_MAX = 3_600_000
_ERROR_CHARACTERS_MAX = 2_000
#: How long one run holds back `StepFailed` for other steps, in seconds. One of them may wait for that error.
_SIBLINGS_WAIT = 60.0


class TriedStep:
    """One call of `try_step`."""

    def __init__(self, steps: Steps, name: str, function: Callable[[], Any], attempts: int, backoff: Duration) -> None:
        check_function(function, f"try_step({name!r}, lambda: charge(order))")
        if not isinstance(attempts, int) or isinstance(attempts, bool) or attempts < 1:
            raise ValueError(f"attempts must be a whole number from 1 on, not {attempts!r}")
        self._steps, self._name, self._function = steps, name, function
        self._attempts, self._backoff_ms = attempts, milliseconds(backoff, "backoff")
        #: The delay after the last failure, if that was in this run.
        self._delay_ms: int | None = None
        #: The name of the last wait whose time has passed without a suspension.
        self._passed_wait: str | None = None

    async def run(self) -> Any:
        steps, name = self._steps, self._name
        with steps.claim(Key("steps", name), may_wait=self._attempts > 1), steps.tried.one() as number:
            with steps.undecided.one():
                await steps.aload()
                while self._needs_try():
                    await self._wait_beside_steps()
                    if (wait := self._next_wait()) is not None:
                        await steps.wait(*wait, is_backoff=True)
                    with await steps.aturn(name):
                        await self._try()
            await self._wait_for_siblings(number)
        return self._outcome()

    async def _try(self) -> None:
        try:
            await StepCall(self._steps, self._name, self._function, self._failure_of).run(self._function)
        except Exception as error:
            await pause(0)  # The steps that were gathered with this one begin first.
            self._steps.keep_if_snooze(error)
            raise

    async def _wait_beside_steps(self) -> None:
        """The job cannot be suspended while steps run, and they may be waiting for this one."""
        if (wait := self._next_wait()) is None or self._steps.table.get(Key("waits", wait[0])) is not None:
            return
        deadline = time.monotonic() + wait[1] / 1000
        while self._steps.has_running():
            self._steps.check_alive()
            self._delay_ms = max(int((deadline - time.monotonic()) * 1000), 0)
            if self._delay_ms == 0:
                self._passed_wait = wait[0]
                return
            await pause(TURN_POLL)

    async def _wait_for_siblings(self, number: int) -> None:
        """Holds back a failure until the steps beside it have ended, so that the handler knows what to undo."""
        steps = self._steps
        if steps.failure(self._name) is None or steps.scope().step is not None:
            return
        await pause(0)  # In a replay, the steps that were gathered with this one have not begun yet.
        begun, deadline = steps.undecided.next_number(), time.monotonic() + _SIBLINGS_WAIT
        # Failures arrive in the order of the calls, so that every run catches the same one.
        while (steps.undecided.has_before(begun) or steps.tried.has_before(number)) and time.monotonic() < deadline:
            await pause(TURN_POLL)
        steps.check_alive()
        steps.waits.set_aside()

    def _needs_try(self) -> bool:
        if (failure := self._steps.failure(self._name)) is not None:
            return failure.wait is not None
        return not self._steps.has_result(self._name)

    def _next_wait(self) -> tuple[str, int] | None:
        """Returns the name and the duration of the wait that precedes the next try."""
        if (
            (failure := self._steps.failure(self._name)) is None
            or failure.wait is None
            or failure.wait == self._passed_wait
        ):
            return None
        if self._delay_ms is not None:
            return failure.wait, self._delay_ms
        if failure.due is None:
            return failure.wait, self._backoff_after(failure.failures)
        # Another step may have suspended the job first, and that time counts for this step too.
        return failure.wait, max(failure.due - int(time.time() * 1000), 0)

    def _backoff_after(self, failures: int) -> int:
        return max(self._backoff_ms, min(self._backoff_ms << min(failures - 1, 32), _BACKOFF_MS_MAX))

    def _failure_of(self, raised: Exception) -> Any:
        """Returns the value to save for an error of the function, or raises the error if it is no failure."""
        job = self._steps.job
        # An error after a stop is probably its consequence, such as that of a killed subprocess.
        if is_snooze(job, raised) or job.stop.is_set():
            raise raised
        error, earlier = unwrapped(raised), self._steps.failure(self._name)
        number = 1 if earlier is None else earlier.failures + 1
        is_last = number >= self._attempts or isinstance(error, Dead)
        after_ms = error.after_ms if isinstance(error, Retry) else None
        self._delay_ms = self._backoff_after(number) if after_ms is None else after_ms
        details = self._name, job.id, job.kind, number, self._attempts
        log.warning("the step %r of job %s (%s) failed in try %d of %d", *details, exc_info=error)
        text = f"{type(error).__name__}: {safe_text(error)}"[:_ERROR_CHARACTERS_MAX]
        record: dict[str, object] = {"failures": number, "error": text, "wait": None}
        if not is_last:
            # A random name cannot meet the outcome of a wait from before a reset of the step.
            record |= {"wait": f"retry-{secrets.token_hex(4)}", "due": int(time.time() * 1000) + self._delay_ms}
        return {FAILED: record}

    def _outcome(self) -> Any:
        if (failure := self._steps.failure(self._name)) is None:
            return self._steps.result(self._name, self._function)
        reset = f"windlass job reset {self._steps.job.id} --step {shlex.quote(self._name)}"
        detail = f"the step {self._name!r} has failed with {failure.error}; to try it again, run `{reset}` and retry"
        raise StepFailed(detail, self._name, failure.error)
