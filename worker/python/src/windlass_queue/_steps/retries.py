"""Runs `try_step`: a step that has retries of its own, and whose last error is saved."""

import secrets
from collections.abc import Callable
from typing import Any

from .._core import is_snooze, log, pause, unwrapped
from .._errors import Dead, Retry
from .._quantities import Duration, milliseconds, now_ms
from .._values import check_function
from .calls import StepCall, with_timeout
from .costs import cost_of, when_paid
from .engine import Steps, WaitInStep
from .run import Calls
from .saved_errors import error_text
from .step_types import StepType
from .table import Key

#: The backoff stops doubling at this delay. A longer delay that the handler has asked for is kept.
_BACKOFF_MS_MAX = 3_600_000
#: How long `StepFailed` is held back so that concurrent steps can finish, in seconds. The delay is limited
#: because one of these steps may be waiting for that error.
_SIBLINGS_WAIT = 60.0


async def try_step(
    steps: Steps, name: str, function: Callable[[], Any], attempts: int, backoff: Duration, timeout: Duration | None
) -> Any:
    check_function(function, f"try_step({name!r}, partial(charge, order))")
    if not isinstance(attempts, int) or isinstance(attempts, bool) or attempts < 1:
        raise ValueError(f"attempts must be a whole number from 1 on, not {attempts!r}")
    job, run, key = steps.job, steps.run, Key("steps", steps.own_name(name))
    of, backoff_ms = StepType(function, steps.app.strict_values), milliseconds(backoff, "backoff")
    call = function if timeout is None else with_timeout(function, timeout)

    def backoff_after(failures: int) -> int:
        return max(backoff_ms, min(backoff_ms << min(failures - 1, 32), _BACKOFF_MS_MAX))

    def record_of(raised: Exception) -> dict[str, Any]:
        # These errors end the run, and do not count as a failed try. An error after a stop request was
        # probably caused by the stop, for example by a killed subprocess.
        if is_snooze(job, raised) or job.stop.is_set() or isinstance(run.error, WaitInStep):
            raise raised
        error, number = unwrapped(raised), failure.failures + 1 if failure else 1
        log.warning("the step %r of %s failed in try %d of %d", name, job, number, attempts, exc_info=error)
        record = {"failures": number, "error": error_text(error), "wait": None}
        if number >= attempts or isinstance(error, Dead):
            return record
        delay_ms = error.after_ms if isinstance(error, Retry) and error.after_ms is not None else backoff_after(number)
        # The name is random, so that after a reset of the step the new wait does not find the outcome of an
        # old one.
        return record | {"wait": f"retry-{secrets.token_hex(4)}", "due": now_ms() + delay_ms}

    async def attempt() -> None:
        with await run.working(name):
            await steps.waits.wait_for_replay(key)
            try:
                await StepCall(steps, key, of, call, record_of).run()
            except Exception as error:
                await pause(0)  # The steps that were gathered with this one begin first.
                # A snooze leaves the step without an outcome. The run must end even if the handler
                # catches it, or the handler might undo its work as if the step had failed.
                if is_snooze(job, error) and not run.is_in_step():
                    run.fail(error)
                raise
            await steps.waits.deliver(key)

    may_wait = attempts > 1 or cost_of(function) is not None
    with steps.claim(key, may_wait=may_wait), steps.order.calling(key), run.counting(steps.tried) as place:
        with run.counting(steps.undecided):
            await steps.reach(key)
            if steps.has(key):
                await steps.waits.deliver(key)
            while failure.wait if (failure := steps.failure(key)) else not steps.has(key):
                if failure and failure.wait:
                    await _back_off(steps, key, failure.wait, failure.due or now_ms() + backoff_after(failure.failures))
                await when_paid(steps, attempt)
        if failure and not run.is_in_step():
            await _wait_for_siblings(steps, place)
    return steps.result(key, of)


async def _back_off(steps: Steps, step: Key, name: str, due_ms: int) -> None:
    """Waits until the next try is due, and suspends the job for that if it can.

    The job cannot be suspended while other steps run, and they may be waiting for this one. The time then
    passes in the worker.
    """
    if steps.table.get(key := Key("waits", name)) or await steps.run.until(
        steps.run.is_idle, (due_ms - now_ms()) / 1000
    ):
        await steps.wait(key, timeout_ms=max(due_ms - now_ms(), 0), type="step_retry", step=step.name)


async def _wait_for_siblings(steps: Steps, place: int) -> None:
    """Holds back a failure until the concurrent steps have ended, so that the handler knows what to undo."""
    await pause(0)  # In a replay, the steps that were gathered with this one have not begun yet.
    now, own_turns = steps.run.version, f"{steps.scope().turns}@"

    def first_of(calls: Calls) -> int:
        # In an ordered run, ignore the steps of other loops. Those loops delete their steps after each turn,
        # so a later run could not wait for the same steps, and would get a different order.
        is_ordered = steps.table.is_ordered
        return next((it for it, turns in calls.items() if not is_ordered or own_turns.startswith(f"{turns}@")), now)

    # Concurrent failures are raised in the order of their calls, so that every run catches the same one.
    await steps.run.until(lambda: first_of(steps.undecided) >= now and first_of(steps.tried) == place, _SIBLINGS_WAIT)
    steps.run.check_alive()
