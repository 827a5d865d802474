"""Implements `on_cancel`, which asks the server to run the job again if it is cancelled.

In that run, `on_cancel` calls the compensation.
"""

import contextlib
import threading
from collections.abc import Callable
from typing import Any

from .._core import ON_CANCEL_HEADER, offload, start_thread
from .._errors import WindlassError
from .._values import check_function
from .calls import call_in
from .engine import Steps

#: How often a handler that is in no step asks whether its job was cancelled, in seconds.
_CANCELLATION_POLL = 1.0


async def on_cancel(steps: Steps, function: Callable[[], Any], own_names: bool) -> None:
    check_function(function, "on_cancel(undo)")
    job, run = steps.job, steps.run
    run.check_alive()
    if steps.scope().parent is not None:
        raise RuntimeError("on_cancel is inside a step or loop, which later runs skip; call it in the handler")
    if steps.has_compensation:
        raise RuntimeError("on_cancel is called twice in this job; undo all steps in one function")
    steps.has_compensation = True
    if job.is_cancelled or ON_CANCEL_HEADER not in job.headers:
        # The server suspends a cancelled job here until its earlier children have ended.
        await run.until(lambda: not job.is_cancelled or run.is_idle())
        with await run.working():
            run.is_asking = job.is_cancelled
            try:
                await offload(steps.request, "on_cancel", lambda: steps.flows.wake_on_cancel(job))
            finally:
                run.is_asking = False
    if job.is_cancelled:
        steps.unstarted.clear()
        steps.has_own_names = own_names
        await steps.load()
        steps.table.pass_handler()
        await call_in(run.root, "aon_cancel", function)
        steps.check_awaited()
        steps.checks.check_awaited()
        await run.until(run.is_idle)
        job.has_compensated = run.ending is None
        run.end("compensated", "on_cancel")
    run.check_alive()
    job.may_compensate = True
    steps.on_finish = (finished := threading.Event()).set
    start_thread("cancellation", _stop_when_cancelled, steps, finished)


def _stop_when_cancelled(steps: Steps, finished: threading.Event) -> None:
    """Polls for a cancellation, and then stops the handler if it is in no step.

    The server does not interrupt a job with a compensation, because it cannot know whether a step is running.
    """
    job, run = steps.job, steps.run

    def is_over() -> bool:
        return finished.is_set() or job.has_returned or job.stop.is_set() or run.ending is not None

    while not finished.wait(_CANCELLATION_POLL) and not is_over():
        with contextlib.suppress(WindlassError):
            if not run.running and steps.flows.is_cancel_requested(job):
                with run:
                    if not (run.running or run.is_asking or is_over()):
                        job.will_compensate = True
                        job.ask_to_stop("cancelled")
