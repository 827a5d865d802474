"""Defines the memory that a child process shares with its supervisor."""

from __future__ import annotations

import ctypes
import time

#: Enough for about 10,000 leases. The supervisor cannot renew those that do not fit.
_LEASES_BYTES_MAX = 1024 * 1024


class SharedStatus(ctypes.Structure):
    """Written by the child and read by the supervisor.

    Unlike a pipe, it does not wake the supervisor for every fetch. It needs no lock, because the supervisor reads the
    leases only when the child has been silent for a while.
    """

    _fields_ = (
        # The monotonic time at which the child's heartbeat thread last ran, and the interval of heartbeats.
        ("alive_at", ctypes.c_double),
        ("heartbeat_interval", ctypes.c_double),
        ("has_started", ctypes.c_bool),
        ("has_declared", ctypes.c_bool),
        ("has_finished", ctypes.c_bool),
        # One line for each job: the index of its namespace, its id and its lease.
        ("_leases", ctypes.c_char * _LEASES_BYTES_MAX),
    )

    def write_leases(self, lines: bytes) -> None:
        self._leases = lines[:_LEASES_BYTES_MAX]

    def read_leases(self, namespace: int) -> list[dict[str, str]]:
        """Returns the leases of one namespace as `POST /heartbeat` takes them."""
        complete_lines = self._leases.decode(errors="replace").split("\n")[:-1]
        own = (line.partition(" ")[2] for line in complete_lines if line.startswith(f"{namespace} "))
        return [{"id": id, "lease": lease} for id, _, lease in (line.partition(" ") for line in own)]

    def is_silent(self) -> bool:
        """Whether the child has missed two heartbeats, usually because a handler holds the GIL."""
        is_working = self.alive_at > 0 and not self.has_finished
        return bool(is_working and time.monotonic() - self.alive_at > 2 * self.heartbeat_interval)
