"""The main function of a child process, which is a whole worker."""

import contextlib
import logging
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import Connection

from .._core import kill_marked, log, start_thread
from .._errors import WindlassError
from .._execution import sentry
from .._patches.started_work import track_subprocesses
from .._worker.status import SharedStatus
from .._worker.supervision import Supervision
from .._worker.worker import Worker
from .guard import GuardPipes
from .pool import Pool
from .process import Plan, load_application, on_stop_signals, run_loop

#: The exit status of a child whose replacement would fail in the same way (`EX_CONFIG`).
EXIT_REFUSED = 78
#: How long the lifespan and the interpreter may take to end after the worker has stopped, in seconds.
EXIT_GRACE = 10.0


def main(
    plan: Plan, declare: bool, status: SharedStatus, mark: str, supervisor: Connection, guard: GuardPipes | None
) -> None:
    """Runs a worker until it has stopped.

    It sends the settings of each namespace and the worker's id to `supervisor`, and receives stop timeouts
    from it.
    """
    if guard is not None:
        guard.attach()
    apps = load_application(plan)
    track_subprocesses()
    kill_subprocesses = partial(kill_marked, mark)
    try:
        worker = Worker(apps, plan.options, Supervision(status, Pool(plan), kill_subprocesses), declare)
    except (TypeError, ValueError) as error:
        sys.exit(f"windlass-worker: {error}")
    worker.id = worker.id[: -len(plan.id_suffix)] + plan.id_suffix
    supervisor.send(([server.settings for server in apps[0]._servers()], worker.id))
    on_stop_signals(worker.stop)
    start_thread("supervisor", _obey, worker, supervisor, guard)
    start_thread("exit", _force_exit, worker, kill_subprocesses)
    try:
        run_loop(_serve(worker))
    except WindlassError as error:
        if not status.has_started:
            log.error("%s", error)
        sys.exit(EXIT_REFUSED if status.has_started else 1)
    finally:
        kill_subprocesses()

    if worker.has_left_work:
        # Exit at once. A normal exit would wait for the threads of executors, which would keep working while
        # their job already runs on another worker.
        sentry.flush()
        logging.shutdown()
        os._exit(0)


async def _serve(worker: Worker) -> None:
    async with worker:
        await worker.wait()


def _obey(worker: Worker, supervisor: Connection, guard: GuardPipes | None) -> None:
    with contextlib.suppress(EOFError, OSError):
        while True:
            worker.stop(supervisor.recv())
    log.warning("the supervisor is gone; stopping")
    worker.stop()
    if guard is not None:
        guard.send_pulses()


def _force_exit(worker: Worker, kill_subprocesses: Callable[[], None]) -> None:
    """Ends the process even if a handler blocks the event loop or has left a thread behind."""
    worker.finished.wait()
    time.sleep(EXIT_GRACE)
    log.warning("this process has not ended %g s after its worker stopped; exiting", EXIT_GRACE)
    kill_subprocesses()
    os._exit(0)
