"""The start-up that a worker's process and the process of an isolated job have in common."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import faulthandler
import functools
import io
import multiprocessing
import multiprocessing.util
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from .._app import Windlass
from .._transaction import observe_drivers
from .options import WorkerOptions
from .targets import TargetError, configure_logging, load

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

# A forked process would inherit the threads' locks and the connections of its parent.
processes = multiprocessing.get_context("spawn")


@dataclasses.dataclass(frozen=True)
class Plan:
    """The arguments of the command that its processes need."""

    targets: Sequence[str]
    options: WorkerOptions
    log_level: str | None


def tolerate_unwritable_output() -> None:
    """Keeps a closed pipe or a full log disk from stopping all work."""
    for stream in (sys.__stdout__, sys.__stderr__):
        buffer = getattr(stream, "buffer", None)
        # The stream itself is not replaced, because other modules may already refer to it.
        if isinstance(file := getattr(buffer, "raw", buffer), io.FileIO):
            file.write = functools.partial(_write_or_discard, file)  # type: ignore[method-assign]
    # `multiprocessing` flushes the output before it starts a process, and the application may have its own streams.
    vars(multiprocessing.util)["_flush_std_streams"] = _flush_output


def _write_or_discard(file: io.FileIO, data: bytes) -> int:
    try:
        return io.FileIO.write(file, data)
    except OSError as error:
        # An error without a number comes from a signal handler, such as the `TimeoutError` of an alarm.
        if error.errno is None:
            raise
        _warn_once_about_output(str(error))
        return memoryview(data).nbytes


@functools.cache
def _warn_once_about_output(cause: str) -> None:
    """It does not use `logging`, which may write to the stream whose lock this thread holds."""
    with contextlib.suppress(OSError):
        os.write(2, f"windlass-worker: output is lost, because it cannot be written ({cause})\n".encode())


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        # A stream may also be `None` or closed.
        with contextlib.suppress(OSError, AttributeError, ValueError):
            stream.flush()


def load_application(plan: Plan) -> list[Windlass]:
    """Exits with a message if a target is wrong."""
    # Until the application has started, Ctrl-C ends this process without a traceback.
    _reset_signals()
    # A spawned process has `spawn` as its default, but handlers expect that of the platform.
    multiprocessing.set_start_method(None, force=True)
    tolerate_unwritable_output()
    # A crash in native code then logs the Python stack. It precedes the import, so that a JVM can replace the handler.
    with contextlib.suppress(OSError):
        faulthandler.enable(2)
    observe_drivers()
    try:
        apps = load(plan.targets)
    except TargetError as error:
        sys.exit(f"windlass-worker: {error}")
    configure_logging(plan.log_level)
    if os.isatty(0):
        # A spawned process reads from the null device, which would end the debugger of `breakpoint()` at once.
        sys.stdin = open(0, closefd=False)  # noqa: SIM115
    return apps


def stop_signals() -> tuple[signal.Signals, ...]:
    """Includes SIGHUP, unless `nohup` ignores it or the application handles it."""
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
        # A task of a handler that raises one of these also leaves `run_forever`. The other handlers must continue.
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
    task.result()
