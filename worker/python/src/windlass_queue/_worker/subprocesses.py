"""Ends the processes that a worker's handlers have started. It needs `/proc`, and does nothing without it.

They are recognised by an inherited variable, which also identifies the orphans of a crash. A process group for each
child would do so too, but a signal to the command's group would then no longer reach the children.
"""

from __future__ import annotations

import contextlib
import os
import signal
import uuid
from collections.abc import Iterator
from pathlib import Path

MARK_VARIABLE = "WINDLASS_WORKER_PROCESS"
#: The subprocesses of an isolated job have this mark as well.
ISOLATED_MARK_VARIABLE = "WINDLASS_ISOLATED_PROCESS"
#: A process may fork while it is being killed, so the search is repeated up to this many times.
_ROUNDS_MAX = 5


@contextlib.contextmanager
def marking() -> Iterator[str]:
    """Gives a new mark to the processes that are started in the block."""
    os.environ[MARK_VARIABLE] = mark = uuid.uuid4().hex
    try:
        yield mark
    finally:
        del os.environ[MARK_VARIABLE]


def kill_marked(mark: str, variable: str = MARK_VARIABLE) -> None:
    """Kills the processes with this mark and their descendants, except the caller."""
    seen = {os.getpid()}
    for _ in range(_ROUNDS_MAX):
        if not (found := _find(f"{variable}={mark}".encode()) - seen):
            return
        seen |= found
        for pid in found:
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)


def _find(entry: bytes) -> set[int]:
    parents, found = {}, set()
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):
            parents[int(path.name)] = int((path / "stat").read_bytes().rpartition(b")")[2].split()[1])
            if entry in (path / "environ").read_bytes().split(b"\0"):
                found.add(int(path.name))
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
    return found
