"""Decides what an exception of a handler means for its job."""

import subprocess
import time
from collections.abc import Iterator

from .._errors import Dead, QueueFull, Retry, Snooze, StoreFull, Throttle, WindlassError
from .running_job import RunningJob

#: The shortest and the longest snooze of a job whose handler has found no room for new work.
_DELAY_MS_MIN, _DELAY_MS_MAX = 5_000, 600_000
#: The exit status after SIGKILL, as Python and as a shell report it.
_KILLED = (-9, 137)
#: The exceptions that choose an outcome. Of several in one group, the one that comes first here applies.
_PRECEDENCE = (Dead, Retry, Throttle, Snooze, StoreFull, QueueFull)


def members_of(error: BaseException) -> tuple[BaseException, ...]:
    """Returns the members of an exception group, and none for any other exception."""
    # Python 3.10 has no `ExceptionGroup`, but libraries bring their own.
    return members if isinstance(members := getattr(error, "exceptions", None), tuple) else ()


def unwrapped(error: BaseException) -> BaseException:
    """Returns the deciding member of an exception group whose members all choose an outcome, or else the error."""
    members = [] if isinstance(error, _PRECEDENCE) else [unwrapped(member) for member in members_of(error)]
    if not members or not all(isinstance(member, _PRECEDENCE) or _lacks_room(member) for member in members):
        return error
    return min(members, key=_rank)


def _rank(error: BaseException) -> tuple[int, int]:
    """Of two snoozes, the longer one comes first."""
    place = next((n for n, kind in enumerate(_PRECEDENCE) if isinstance(error, kind)), len(_PRECEDENCE))
    return place, -error.delay_ms if isinstance(error, Snooze) else 0


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yields the error and the chain of its `__cause__`, which may be a cycle."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__


def _lacks_room(error: BaseException) -> bool:
    # An outcome that the handler has chosen stands, and after another `WindlassError` the request may have been stored.
    deciding = next((it for it in _causes(error) if isinstance(it, (WindlassError, Dead, Retry, Snooze))), None)
    return isinstance(deciding, (StoreFull, QueueFull))


def is_from_subprocess(error: BaseException) -> bool:
    """Whether a stop signal may have caused the error. SIGKILL indicates a lack of memory instead.

    Any other exit status counts, because a program that handles a signal chooses its own, such as 255 for ffmpeg.
    """
    return any(isinstance(it, subprocess.CalledProcessError) and it.returncode not in _KILLED for it in _causes(error))


def waits_for_room(job: RunningJob, error: BaseException) -> bool:
    """Whether a quota or length limit snoozes the job.

    Snoozes are not counted, so the run must be safe to repeat without end. That excludes a job with one attempt, and
    a run that would enqueue the same jobs again.
    """
    is_repeatable = job.max_attempts > 1 and not job.has_enqueued
    return _lacks_room(error) and is_repeatable and not job.stop.is_set()


def is_snooze(job: RunningJob, error: BaseException) -> bool:
    """Whether the job runs again without using an attempt if the error leaves its handler."""
    error = unwrapped(error)
    return isinstance(error, Snooze) or waits_for_room(job, error)


def room_delay_ms(job: RunningJob) -> int:
    """A snooze is not counted anywhere, so the job's age provides the backoff."""
    age_ms = int(time.time() * 1000 - job.delivery["enqueued_at"])
    return min(max(age_ms // 4, _DELAY_MS_MIN), _DELAY_MS_MAX)
