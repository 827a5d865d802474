"""Records where a handler is when its timeout passes or it blocks the event loop."""

import asyncio
import sys
import threading
import traceback
from types import FrameType
from typing import Any

from .._core import RunningJob, log_entry, safe_text
from .._steps import frames_of, module_of

_FRAMES_MAX = 12


def log_stack(job: RunningJob, task: asyncio.Task[Any] | None, native_thread: int | None) -> None:
    """Adds the stack of the task, or else of the thread, to the log of the job if it has timed out.

    Failures are grouped by their error without the log, so timeouts in different places remain one failure.
    """
    if not job.has_timed_out():
        return
    frames = _frames_of_task(task) if task is not None else []
    frames = frames or _frames_of_thread(native_thread)
    # Keep only the frames after this package's call of the handler. The earlier ones belong to the thread or
    # the event loop.
    start = max((n + 1 for n, frame in enumerate(frames) if _is_caller(frame)), default=len(frames))
    if stack := _format(frames[start:]):
        job.log.add(log_entry("WARN", safe_text(f"at the timeout, the handler was here:\n{stack}")))


def stack_of(native_thread: int) -> str:
    return _format(_frames_of_thread(native_thread))


def _format(frames: list[FrameType]) -> str:
    return "".join(traceback.StackSummary.extract((it, it.f_lineno) for it in frames[-_FRAMES_MAX:]).format())


def _is_caller(frame: FrameType) -> bool:
    return module_of(frame) == "windlass_queue._execution.invocation"


def _frames_of_task(task: asyncio.Task[Any]) -> list[FrameType]:
    """Returns no frames if the task is running, as when it blocks the event loop."""
    return [] if getattr(task.get_coro(), "cr_running", False) else frames_of(task)


def _frames_of_thread(native_id: int | None) -> list[FrameType]:
    ident = next((thread.ident for thread in threading.enumerate() if thread.native_id == native_id), None)
    frame = sys._current_frames().get(ident or 0)
    return [] if frame is None else [it for it, _ in traceback.walk_stack(frame)][::-1]
