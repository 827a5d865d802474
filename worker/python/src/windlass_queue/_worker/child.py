"""The main function of a child process, which is a whole worker."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Sequence
from multiprocessing.connection import Connection

from .._errors import WindlassError
from .options import WorkerOptions
from .status import SharedStatus
from .targets import TargetError, configure_logging, load
from .worker import Worker

#: The exit status of a child whose replacement would fail in the same way (`EX_CONFIG`).
EXIT_REFUSED = 78
#: How long the lifespan and the interpreter may take to end after the worker has stopped, in seconds.
EXIT_GRACE = 10.0
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

log = logging.getLogger("windlass")


@dataclasses.dataclass(frozen=True)
class Plan:
    """The arguments of the command that a child needs."""

    targets: Sequence[str]
    options: WorkerOptions
    log_level: str | None


def main(plan: Plan, declare: bool, status: SharedStatus, supervisor: Connection) -> None:
    """Sends each namespace's settings and the worker's id to `supervisor`, and receives stop timeouts from it."""
    # Until the worker starts, Ctrl-C ends this process without a traceback.
    _reset_signals()
    try:
        apps = load(plan.targets)
    except TargetError as error:
        sys.exit(f"windlass-worker: {error}")
    configure_logging(plan.log_level)
    try:
        worker = Worker(apps, plan.options, status, declare)
    except (TypeError, ValueError) as error:
        sys.exit(f"windlass-worker: {error}")
    supervisor.send(([server.settings for server in apps[0]._servers()], worker.id))
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: worker.stop())
    if hasattr(os, "register_at_fork"):
        # A process that a handler forks must still end when it is terminated.
        os.register_at_fork(after_in_child=_reset_signals)
    threading.Thread(target=_obey, args=(worker, supervisor), name="windlass-supervisor", daemon=True).start()
    threading.Thread(target=_exit_when_finished, args=(worker,), name="windlass-exit", daemon=True).start()
    try:
        _run(worker)
    except WindlassError as error:
        if not status.has_started:
            log.error("%s", error)
        sys.exit(EXIT_REFUSED if status.has_started else 1)


def _reset_signals() -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)


def _run(worker: Worker) -> None:
    async def serve() -> None:
        async with worker:
            await worker.wait()

    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    task = loop.create_task(serve())
    task.add_done_callback(lambda _: loop.stop())
    while not task.done():
        # A task of a handler that raises one of these also leaves `run_forever`. The other handlers must continue.
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
    task.result()


def _obey(worker: Worker, supervisor: Connection) -> None:
    with contextlib.suppress(EOFError, OSError):
        while True:
            worker.stop(supervisor.recv())
    log.warning("the supervisor is gone; stopping")
    worker.stop()


def _exit_when_finished(worker: Worker) -> None:
    """Ends the process even if a handler blocks the event loop or has left a thread behind."""
    worker.finished.wait()
    time.sleep(EXIT_GRACE)
    log.warning("this process has not ended %g s after its worker stopped; exiting", EXIT_GRACE)
    os._exit(0)
