"""Takes a child out of the command's process group, and ends the child when nothing else can.

A terminal sends Ctrl-C to the whole process group, which would kill the subprocesses of handlers that should
be allowed to finish. The child therefore has its own group, and a small guard process stays in the command's
group for it. When the guard ends, the kernel kills the child's group. The guard ends if the command's group
is killed, or if the supervisor is gone and the child does not respond.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time
from multiprocessing.connection import Connection
from typing import NamedTuple

from .._core import subprocesses
from .._worker.leases import TICK
from .process import STOP_SIGNALS, processes


def die_with(pipe: int) -> None:
    """Makes the kernel kill the group that this process leads when the other end of the pipe is closed.

    Unlike a thread that reads the pipe, it works while a handler holds the GIL. It does nothing outside Linux.
    """
    if sys.platform == "linux":
        import fcntl

        with contextlib.suppress(OSError):  # Some sandboxes that imitate Linux lack these commands.
            fcntl.fcntl(pipe, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)


class GuardPipes(NamedTuple):
    """The child's side of a guard."""

    lifeline: Connection
    pulse: Connection

    def attach(self) -> None:
        os.setsid()
        die_with(self.lifeline.fileno())
        if self.lifeline.poll():
            sys.exit("windlass-worker: the guard of this process has ended")

    def send_pulses(self) -> None:
        """Shows the guard that the child still runs. The child calls it once its supervisor is gone."""
        with contextlib.suppress(OSError):
            while True:
                self.pulse.send_bytes(b"")
                time.sleep(TICK)


class Guard:
    """The supervisor's side of a guard. `silence_max` is how long an orphaned child may be blocked, in seconds."""

    @staticmethod
    def is_supported() -> bool:
        return sys.platform == "linux" and os.path.isfile(subprocesses.__file__)

    def __init__(self, mark: str, silence_max: float) -> None:
        (lifeline, held), (pulses, pulse) = processes.Pipe(duplex=False), processes.Pipe(duplex=False)
        self.pipes = GuardPipes(lifeline, pulse)
        # The guard loads neither `site` nor this package, so it starts quickly and needs little memory.
        command = [sys.executable, "-I", "-S", subprocesses.__file__, mark, str(pulses.fileno()), str(silence_max)]
        # The guard inherits the signal mask, so these signals cannot end it.
        previous = signal.pthread_sigmask(signal.SIG_BLOCK, [*STOP_SIGNALS, signal.SIGHUP])
        try:
            with held, pulses:
                self._process = subprocess.Popen(
                    command, stdin=subprocess.PIPE, pass_fds=(held.fileno(), pulses.fileno())
                )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, previous)

    def close_pipes(self) -> None:
        """Closes the supervisor's copies of the child's pipes. Call it once the child has been spawned."""
        for pipe in self.pipes:
            pipe.close()

    def end(self) -> None:
        self._process.kill()
        self._process.communicate()
