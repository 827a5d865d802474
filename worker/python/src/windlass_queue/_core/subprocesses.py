"""Ends the processes that a worker's handlers have started. It needs `/proc`, and does nothing without it.

They are recognised by an inherited variable, which also identifies the orphans of a crash and those that have left their
process group. This file is also the program of a `Guard`, so it may import only the standard library.
"""

import contextlib
import os
import select
import signal
import sys
from collections.abc import Callable, Collection, Iterator

MARK_VARIABLE = "WINDLASS_WORKER_PROCESS"
#: The subprocesses of an isolated job have this mark as well.
ISOLATED_MARK_VARIABLE = "WINDLASS_ISOLATED_PROCESS"
#: A process may fork while it is being killed, so the search is repeated up to this many times.
_ROUNDS_MAX = 5


@contextlib.contextmanager
def marking(mark: str) -> Iterator[None]:
    """Gives the mark to the processes that are started in the block."""
    os.environ[MARK_VARIABLE] = mark
    try:
        yield
    finally:
        del os.environ[MARK_VARIABLE]


def start_time(pid: int) -> int | None:
    """Returns when a process started, in the system's clock ticks, or `None` if it has ended."""
    fields = stat(pid)
    return int(fields[19]) if fields and fields[0] != b"Z" else None


def stat(pid: int) -> list[bytes]:
    """Returns the fields of `/proc/PID/stat` that follow the name, beginning with the state, or an empty list."""
    return _read(pid, "stat").rpartition(b")")[2].split()


def kill_marked(mark: str, variable: str = MARK_VARIABLE) -> None:
    """Kills the processes with this mark and their descendants, except the caller."""
    entry = f"{variable}={mark}".encode()
    _kill(lambda pid: entry in _read(pid, "environ").split(b"\0"))


def kill_trees(pids: Collection[int]) -> None:
    """Kills these processes and their descendants."""
    _kill(pids.__contains__)


def _kill(is_root: Callable[[int], bool]) -> None:
    seen = {os.getpid()}
    for _ in range(_ROUNDS_MAX):
        if not (found := _find(is_root) - seen):
            return
        seen |= found
        # Parents come first, because one that sees its child end would go on with its next command.
        for pid in sorted(found, key=lambda it: (start_time(it) or 0, it)):
            with contextlib.suppress(OSError):
                os.kill(pid, signal.SIGKILL)


def _find(is_root: Callable[[int], bool]) -> set[int]:
    pids = [int(name) for name in os.listdir("/proc") if name.isdecimal()] if os.path.isdir("/proc") else []
    parents = {pid: int(fields[1]) for pid in pids if (fields := stat(pid))}
    found = set(filter(is_root, parents))
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
    return found


def _read(pid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""


def _guard(mark: str, pulses: int, silence_max: float) -> None:
    """Waits for the supervisor's end, and then kills what is left once the child has ended or fallen silent."""
    sys.stdin.buffer.read()
    while select.select([pulses], [], [], silence_max)[0] and os.read(pulses, 4096):
        pass
    kill_marked(mark)


if __name__ == "__main__":
    _guard(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))
