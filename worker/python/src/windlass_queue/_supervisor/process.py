"""The start-up that a worker's process and the process of an isolated job have in common."""

import asyncio
import contextlib
import dataclasses
import faulthandler
import functools
import multiprocessing
import os
import signal
import sys
import uuid
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from .._app import Windlass
from .._core import log
from .._execution import load_checks
from .._patches import installer
from .._patches.output import tolerate_unwritable_output
from .._worker.options import WorkerOptions
from .targets import TargetError, configure_logging, load

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

# Processes are spawned, because a forked one would inherit the locks of its parent's threads and its
# connections.
processes = multiprocessing.get_context("spawn")


@dataclasses.dataclass(frozen=True)
class Plan:
    """The arguments of the command that its processes need."""

    targets: Sequence[str]
    options: WorkerOptions
    log_level: str | None

    #: The time at which the supervisor started, in seconds since 1970.
    started_at: float = 0
    #: The common end of the worker ids of all children. The server counts the workers whose ids are UUIDs of
    #: version 8 with the same end towards one limit.
    id_suffix: str = dataclasses.field(default_factory=lambda: "8" + str(uuid.uuid4())[15:])


def load_application(plan: Plan) -> list[Windlass]:
    """Prepares this process and imports the application. Exits with a message if a target is wrong."""
    # Until the application has started, Ctrl-C ends this process without a traceback.
    _reset_signals()
    # A spawned process has `spawn` as its default start method, but handlers that use `multiprocessing`
    # expect the platform's default.
    multiprocessing.set_start_method(None, force=True)
    installer.is_enabled = plan.options.patches
    tolerate_unwritable_output()
    # Log the Python stack on a native crash. Enable this before importing the application, so that a JVM can
    # install its own signal handler.
    with contextlib.suppress(OSError):
        faulthandler.enable(2)
    # Load the checks before the application, because they cannot observe connections that were opened
    # earlier.
    load_checks(plan.options.checks)
    try:
        apps = load(plan.targets)
    except TargetError as error:
        sys.exit(f"windlass-worker: {error}")
    configure_logging(plan.log_level)
    _warn_if_changed(plan.started_at)
    if os.isatty(0):
        # `multiprocessing` connects `sys.stdin` to the null device, which would end the debugger of
        # `breakpoint()` at once.
        sys.stdin = open(0, closefd=False)  # noqa: SIM115
    return apps


def _warn_if_changed(started_at: float) -> None:
    for module in list(sys.modules.values()):
        with contextlib.suppress(OSError, TypeError, AttributeError):
            # Plain attribute access would load a lazy module. `st_ctime` is used because a copy can preserve
            # an old `st_mtime`.
            if os.stat(file := object.__getattribute__(module, "__file__")).st_ctime > started_at:
                log.warning("%s has changed since the worker started, so it now runs two releases; restart it", file)
                return


def stop_signals() -> tuple[signal.Signals, ...]:
    """Returns the signals that stop a worker.

    They include SIGHUP, unless `nohup` ignores it or the application handles it.
    """
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        return (*STOP_SIGNALS, signal.SIGHUP)
    return STOP_SIGNALS


def on_stop_signals(function: Callable[[], None]) -> None:
    numbers = stop_signals()
    for number in numbers:
        signal.signal(number, lambda *_: function())
    if hasattr(os, "register_at_fork"):
        # A process that a handler forks must still end when it is terminated.
        os.register_at_fork(after_in_child=functools.partial(_reset_signals, numbers))


def _reset_signals(numbers: Sequence[signal.Signals] = STOP_SIGNALS) -> None:
    for number in numbers:
        signal.signal(number, signal.SIG_DFL)


def run_loop(main: Coroutine[Any, Any, None]) -> None:
    """Runs a new event loop in this thread until `main` has ended."""
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    task = loop.create_task(main)
    task.add_done_callback(lambda _: loop.stop())
    while not task.done():
        # If a handler's task raises one of these exceptions, it also ends `run_forever`. The loop is
        # restarted, because the other handlers must continue.
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
    task.result()
