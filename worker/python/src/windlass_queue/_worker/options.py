"""Defines the settings of a worker."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping, Sequence
from typing import Any

from .._execution import wants_checks
from .._quantities import Duration, comma_separated, milliseconds, seconds
from .probes import probe_address

DEFAULT_STUCK_TIMEOUT = 30
CONCURRENCY_MAX = 5_000
#: The server's default duration of a lease.
DEFAULT_LEASE_MS = 8_000
#: How long a handler may clean up after the stop timeout, or before its isolated process is killed, in seconds.
STOP_GRACE = 3.0


@dataclasses.dataclass(frozen=True)
class WorkerOptions:
    """Validated settings. Times are in seconds unless their name has a unit."""

    #: The weight of each queue. If it is empty, the worker serves the queues of its handlers.
    queues: Mapping[str, int]
    strict: bool
    concurrency: int
    labels: Sequence[str]
    stop_timeout: float
    lease_ms: int | None
    checks: bool
    probe: tuple[str, int] | None
    name: str | None
    release_on_stop: bool
    #: Whether a job is interrupted once the server has not confirmed its lease for the lease's duration.
    stop_unconfirmed: bool
    patches: bool
    stuck_timeout: float = DEFAULT_STUCK_TIMEOUT
    #: The remaining options need the command `windlass-worker`.
    processes: int = 1
    max_jobs: int | None = None
    max_memory_bytes: int | None = None
    isolate: bool = False
    #: Whether this is the additional process that fetches the kinds with `isolate=True`.
    only_isolated_kinds: bool = False
    #: Whether `queues` comes from Django's settings, so that a queue without a handler is no typing error.
    has_configured_queues: bool = False

    @classmethod
    def parse(
        cls,
        queues: Sequence[str] | None,
        strict: bool,
        concurrency: int,
        labels: Sequence[str],
        stop_timeout: Duration,
        lease: Duration | None,
        checks: bool | None,
        probe: str | None,
        **others: Any,
    ) -> WorkerOptions:
        """`others` are the attributes that need no conversion."""
        if not isinstance(concurrency, int) or not 1 <= concurrency <= CONCURRENCY_MAX:
            raise ValueError(f"concurrency must be from 1 to {CONCURRENCY_MAX}, not {concurrency!r}")
        weights = dict(map(_weighted, comma_separated(queues or ())))
        if queues is not None and not weights:
            raise ValueError("the list of queues is empty; omit it to serve the queues of all jobs")
        if strict and set(weights.values()) != {1}:
            raise ValueError("a strict order needs a list of queues without weights")
        lease_ms = None if lease is None else milliseconds(lease, "the lease")
        timeout = stop_seconds(stop_timeout, "the stop timeout")
        checks = wants_checks(False) if checks is None else checks
        return cls(
            weights,
            strict,
            concurrency,
            comma_separated(labels),
            timeout,
            lease_ms,
            checks,
            probe_address(probe),
            **others,
        )

    def for_isolated_kinds(self) -> WorkerOptions:
        """Returns the options of the additional process that fetches the isolated kinds for all processes."""
        concurrency = min(self.concurrency * self.processes, CONCURRENCY_MAX)
        return dataclasses.replace(self, concurrency=concurrency, processes=1, isolate=True, only_isolated_kinds=True)


def stop_seconds(timeout: Duration, name: str) -> float:
    """Like `seconds`, but `"never"` and infinity mean no limit."""
    return math.inf if timeout in ("never", math.inf) else seconds(timeout, name)


def _weighted(text: str) -> tuple[str, int]:
    queue, separator, weight = (part.strip() for part in text.partition("="))
    if separator and not (queue and weight.isdecimal() and int(weight) > 0):
        raise ValueError(f"{text!r} is not a queue with a weight; write it as urgent=10")
    return queue, int(weight or 1)
