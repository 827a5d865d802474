"""Defines the memory that a child process shares with its supervisor."""

from __future__ import annotations

import contextlib
import ctypes
import time
from collections.abc import Mapping
from typing import NamedTuple

#: Enough for about 10,000 leases. The supervisor cannot renew those that do not fit.
_LEASES_BYTES_MAX = 2 * 1024 * 1024
_GIL_WAITS_BYTES_MAX = 512 * 1024


class SharedLease(NamedTuple):
    """The state that the supervisor needs in order to renew or end a job in the child's place."""

    namespace: int
    id: str
    lease: str
    is_repeatable: bool
    #: Zero if the job has no timeout.
    timeout_ms: int
    #: `waiting`, `running` or `ended`. A job that ends without having started stays `waiting`.
    phase: str
    #: For a waiting job, the monotonic time after which it may no longer start. For a running job, the time
    #: of its timeout, without the extension for its wait for the GIL.
    due: float
    #: The system's id of the thread that runs the handler.
    thread: int

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the lease. The value of `lease` alone is unique only within one job."""
        return self.id, self.lease

    def encode(self) -> bytes:
        return " ".join(map(str, self)).encode() + b"\n"

    @classmethod
    def decode(cls, line: str) -> SharedLease:
        namespace, id, lease, repeatable, timeout_ms, phase, due, thread = line.split(" ")
        return cls(int(namespace), id, lease, repeatable == "True", int(timeout_ms), phase, float(due), int(thread))


class SharedStatus(ctypes.Structure):
    """Written by the child and read by the supervisor, except where stated.

    Unlike a pipe, it does not wake the supervisor for every fetch. It needs no lock, because the supervisor reads the
    leases only when the child has ended or has been silent for a while.
    """

    _fields_ = (
        # The monotonic time at which the child's heartbeat thread last ran, and the interval of heartbeats.
        ("alive_at", ctypes.c_double),
        ("heartbeat_interval", ctypes.c_double),
        # The monotonic time at which the child's control thread last ran. That thread sends no requests.
        ("ticked_at", ctypes.c_double),
        ("has_started", ctypes.c_bool),
        # Whether the child's declarations are stored. The supervisor sets it at the start if all of them are.
        ("has_declared", ctypes.c_bool),
        # Whether the child leaves the isolated kinds to another process.
        ("omits_isolated_kinds", ctypes.c_bool),
        # Whether a fetch has succeeded. The supervisor sets it at the start if a fetch of an earlier child
        # has succeeded.
        ("has_fetched", ctypes.c_bool),
        # Whether the child has stopped fetching, and how many slots its remaining jobs are using.
        ("is_retiring", ctypes.c_bool),
        ("used_slots", ctypes.c_int),
        # Written by the supervisor: the number of slots that the child must leave empty.
        ("withheld_slots", ctypes.c_int),
        ("has_finished", ctypes.c_bool),
        ("is_blocked", ctypes.c_bool),
        ("is_ready", ctypes.c_bool),
        ("_leases", ctypes.c_char * _LEASES_BYTES_MAX),
        # Written by the supervisor: a line for each job that has waited for the GIL.
        ("_gil_waits", ctypes.c_char * _GIL_WAITS_BYTES_MAX),
    )

    def write_gil_waits(self, waits: Mapping[tuple[str, str], float]) -> None:
        lines = "".join(f"{id} {lease} {seconds:.3f}\n" for (id, lease), seconds in waits.items() if seconds)
        self._gil_waits = lines.encode()[:_GIL_WAITS_BYTES_MAX]

    def gil_wait(self, id: str, lease: str) -> float:
        """Returns the seconds for which a job has waited for the GIL."""
        try:
            return float(self._gil_waits.partition(f"{id} {lease} ".encode())[2].partition(b"\n")[0])
        except ValueError:
            return 0.0

    def write_leases(self, lines: bytes) -> None:
        self._leases = lines[:_LEASES_BYTES_MAX]

    def read_leases(self) -> list[SharedLease]:
        leases = []
        for line in self._leases.decode(errors="replace").split("\n")[:-1]:
            with contextlib.suppress(ValueError):  # The child may have died while it wrote.
                leases.append(SharedLease.decode(line))
        return leases

    def is_silent(self) -> bool:
        """Whether the child has missed two heartbeats, usually because a handler holds the GIL."""
        is_working = self.alive_at > 0 and not self.has_finished
        return bool(is_working and time.monotonic() - self.alive_at > 2 * self.heartbeat_interval)
