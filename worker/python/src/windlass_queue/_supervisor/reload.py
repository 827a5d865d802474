"""Restarts the worker's processes when a Python file changes. It is meant for development."""

import logging
import os
import threading

from .._core import log, start_thread
from .process import Plan
from .supervisor import Supervisor


def run_with_reload(plan: Plan) -> int:
    """Runs the worker until a stop signal, and returns the exit status.

    It needs the optional package `watchfiles`.
    """
    import watchfiles

    # At the level INFO, watchfiles logs every change, including those that the filter drops.
    logging.getLogger("watchfiles").setLevel(logging.WARNING)
    has_changed, finished = threading.Event(), threading.Event()

    def watch() -> None:
        options = {"watch_filter": watchfiles.PythonFilter(), "stop_event": finished, "ignore_permission_denied": True}
        for changes in watchfiles.watch(os.getcwd(), **options):  # type: ignore[arg-type]
            changed = os.path.relpath(min(path for _, path in changes))
            log.info("%s has changed; restarting when the running jobs have ended, or at the stop timeout", changed)
            has_changed.set()

    watcher = start_thread("reload", watch)
    try:
        while True:
            supervisor = Supervisor(plan, has_changed)
            status = supervisor.run()
            if supervisor.was_signalled:
                return status
            if not has_changed.is_set():
                log.info("waiting for a file to change")
                has_changed.wait()
            has_changed.clear()
    except KeyboardInterrupt:
        return 0
    finally:
        finished.set()
        watcher.join()
