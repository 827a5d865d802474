"""Keeps one run's copy of the steps, waits and signals that the server has stored for a job."""

import math
import re
import threading
from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

from .._core import (
    CANCELLED_AT_HEADER,
    STEP_ORDER_HEADER,
    WOKEN_BY_HEADER,
    RunningJob,
    UnreadSignals,
    encode_json,
    positions_in,
    warn_once,
)
from .._transport import persist

#: When a step has failed, `try_step` saves an object with this single key in place of a result.
FAILED = "windlass_failed"
#: The prefix of the steps that hold the answers of `patched`.
PATCH = "windlass:patch:"
#: The prefix of the steps that list the losers of a race.
WON = "windlass:won:"
#: The wait that wakes a job for a branch that its suspension has interrupted, and the step that deletes it.
RESUME = "windlass:resume"
_LOOP_MEMBERS = {"turn", "state", "done", "series", "own_names"}
#: The states of finished entries, in the order in which outcomes with the same time return.
_ENDS = ("timed_out", "signalled", "saved")


class Key(NamedTuple):
    """Identifies an entry. Steps have their own name space, and waits share theirs with signals."""

    space: Literal["steps", "waits"]
    name: str


class Failure(NamedTuple):
    """The last failure of a step."""

    failures: int
    error: str
    #: The name of the wait before the next try, or `None` after the last try.
    wait: str | None
    #: When the next try is due, in milliseconds since 1970 by the worker's clock.
    due: int | None = None
    #: Whether the function has returned a value that could not be saved.
    unsaved: bool = False
    #: Describes the error of a `step` that the handler has caught.
    caught: dict[str, Any] | None = None


class StepTable:
    """The entries of one job, in the format of the HTTP API. Several threads may use the table.

    Only the entries that were loaded from earlier runs have the time `at`. Those of this run have `ended_at`.
    """

    def __init__(self, job: RunningJob) -> None:
        self._job, self._lock = job, threading.RLock()
        self.is_loaded = "windlass-steps" not in job.headers
        #: Whether steps and waits return in the order of their stored times. They do not for a job that has
        #: records without the header: its earlier runs may have taken other branches than that order gives.
        self.is_ordered = True
        #: The highest time of the known entries, except for the signals that no wait of this run has asked for.
        self.latest: float = 0
        #: The value of `latest` when the entries were loaded.
        self.latest_loaded: float = 0
        #: The times of the loaded steps and ended waits that this run has not reached yet. `last_loaded_end`
        #: is the highest time of all loaded ones, reached or not.
        self.unreached_ends: dict[Key, float] = {}
        self.last_loaded_end: float = 0
        #: Each entry with the size that counts towards the job's limit.
        self._entries: dict[Key, tuple[dict[str, Any], int]] = {}
        self._bytes = 0
        #: The values that must be saved before the run begins or stores anything else.
        self.deferred: dict[Key, Any] = {}
        #: For each call that has lost a race in an earlier run, the calls that have won against it.
        self._winners: dict[Key, list[Key]] = {}
        #: The number of entries that count towards the job's limit. Like `_bytes`, it omits the signals of
        #: series, because a backlog of them must not stop the job that reads them.
        self.count = 0
        self.unread = UnreadSignals(())
        #: The entries of earlier runs that this run has not reached, each with its time and whether it is an
        #: open wait. An open wait sorts after steps of the same time, because a run saves its steps before it
        #: is suspended.
        self._unvisited: dict[Key, tuple[float, bool]] = {}
        #: The position of the newest entry that this run has reached. Older entries in `_unvisited` were
        #: skipped, like the steps inside a finished step.
        self._reached = 0.0, False
        #: The ended waits that this run has reached since the last step began or the last wait returned.
        self._awaited: dict[Key, tuple[float, bool]] = {}
        #: Whether the run has begun new work, or has read a saved value, which may be a cursor from which the
        #: handler continues.
        self.is_replay_over = False

    def load(self) -> None:
        job = self._job
        with self._lock:
            if self.is_loaded:
                return
            for entry in persist(job, lambda: job.flows.steps(job)):
                self.put(key := Key("steps" if entry["state"] == "saved" else "waits", entry["name"]), entry)
                if entry["state"] != "signalled":
                    self.is_ordered &= STEP_ORDER_HEADER in job.headers
                    self.note_time(entry["at"])
                for pair in entry["value"] if key.name.startswith(WON) else ():
                    self._winners.setdefault(Key(*pair[:2]), []).append(Key(*pair[2:]))
                # The handler gets no outcome from these records.
                if key.name.startswith((WON, RESUME)) or self.is_withdrawn(key):
                    continue
                if entry["state"] in _ENDS:
                    self.unreached_ends[key] = entry["at"]
                # A signal proves that an earlier run has reached its wait only if it has woken the job. Other
                # signals may have arrived early.
                if entry["state"] != "signalled" or key.name == job.headers.get(WOKEN_BY_HEADER):
                    self._unvisited[key] = entry["at"], entry["state"] == "suspended"
            self.unread = UnreadSignals((key, entry) for key, (entry, _) in self._entries.items())
            self.last_loaded_end = max(self.unreached_ends.values(), default=0)
            self.latest_loaded, self.is_loaded = self.latest, True

    def note_time(self, at: float) -> None:
        with self._lock:
            self.latest = max(self.latest, at)

    def visit(self, key: Key) -> None:
        self.unreached_ends.pop(key, None)
        place = self._unvisited.pop(key, None)
        if key.space == "steps":
            self._awaited.clear()
        # Two kinds of entries do not advance `_reached`, because they can be newer than the steps that follow
        # them in the code: the answer of `patched`, and an ended wait, which may have lost a race.
        if place and (place[1] or (key.space == "steps" and not key.name.startswith(PATCH))):
            self._reached = max(self._reached, place)
        elif place:
            self._awaited[key] = place

    def pass_wait(self, key: Key) -> None:
        """Advances `_reached` to the end of a wait that is returning to the handler.

        It does not if another step or wait has come in between, because the handler has then continued
        without this one.
        """
        self._reached = max(self._reached, self._awaited.get(key, self._reached))
        self._awaited.clear()

    def pass_handler(self) -> None:
        """Marks the entries that a compensation never reaches as passed.

        These are the entries from before the cancellation, and the wait for the job's earlier children.
        """
        cancelled_at = float(self._job.headers.get(CANCELLED_AT_HEADER, 0))
        for key, (at, _) in self._unvisited.copy().items():
            if at <= cancelled_at or (key.space == "waits" and key.name.startswith("end of ")):
                self._unvisited.pop(key, None)

    def ahead(self) -> list[Key]:
        """Returns the entries which show that an earlier run has come further than this one."""
        return [key for key, place in self._unvisited.copy().items() if place >= self._reached]

    def has_passed(self, key: Key) -> bool:
        """Whether an earlier run has gone on from this step to an entry that this run has not reached."""
        after = self.get(key).get("at", math.inf), False
        return any(it > after and it >= self._reached for it in self._unvisited.copy().values())

    def has_stopped_at(self, key: Key) -> bool:
        """Like `has_passed`, if this run has reached no later entry at all."""
        return self.has_passed(key) and self._reached <= (self.get(key)["at"], False)

    def unreached_winner(self, loser: Key, end: tuple[Any, ...]) -> Key | None:
        """Returns a call that must return before the loser's outcome with this place in the order."""
        unreached = (it for it in self._winners.get(loser, ()) if it in self.unreached_ends)
        return next((it for it in unreached if (self.end_of(it) or end) < end), None)

    def is_replaying(self) -> bool:
        return not self.is_replay_over and any(it >= self._reached for it in self._unvisited.copy().values())

    def warn_if_new(self, waits: list[Key]) -> None:
        steps = [key.name for key in self.ahead() if key.space == "steps"]
        if steps and not self._job.is_cancelled and not any(map(self.get, waits)):
            message = "%s: the new wait %r comes before the finished step %r; guard it with patched"
            warn_once(self._job.kind, message, waits[0].name, steps[0])

    def get(self, key: Key) -> dict[str, Any]:
        """Returns an empty entry for an unknown name."""
        return self._entries.get(key, ({}, 0))[0]

    def end_of(self, key: Key) -> tuple[float, int, str] | None:
        """Returns the sort key of an ended wait or a saved step, or `None` for any other entry.

        The server sorts outcomes in the same way.
        """
        if (entry := self.get(key)).get("state") in _ENDS:
            # A wait that began after its deadline or signal has that earlier time in `deadline`.
            at = entry.get("at") or entry["ended_at"]
            return min(at, entry.get("deadline") or at), _ENDS.index(entry["state"]), key.name
        return None

    def put_end(self, wait: dict[str, Any]) -> None:
        self.put(Key("waits", wait["name"]), wait | {"at": None, "ended_at": wait["at"]})
        self.note_time(wait["at"])

    def is_older(self, key: Key, time: float) -> bool:
        """Whether an earlier run has stored the entry before this time of the server."""
        at = self.get(key).get("at")
        return at is not None and at < time

    def failure(self, key: Key) -> Failure | None:
        value = self.get(key).get("value")
        failure = isinstance(value, dict) and len(value) == 1 and value.get(FAILED)
        if isinstance(failure, dict) and failure.keys() | {"due", "unsaved", "caught"} == set(Failure._fields):
            return Failure(**failure)
        return None

    def is_withdrawn(self, key: Key) -> bool:
        return (failure := self.failure(key)) is not None and not failure.failures

    def backoffs(self, steps: Iterable[Key]) -> set[Key]:
        return {Key("waits", it.wait) for it in map(self.failure, steps) if it and it.wait}

    def is_loop(self, key: Key) -> bool:
        value = self.get(key).get("value")
        return isinstance(value, dict) and {*value, "own_names"} == _LOOP_MEMBERS and isinstance(value["series"], dict)

    def unfinished_loops(self) -> set[str]:
        with self._lock:
            return {key.name for key in self._entries if self.is_loop(key) and not self.get(key)["value"]["done"]}

    def series_positions(self) -> dict[str, tuple[int, int]]:
        """Returns the position of each series according to the stored loops and waits.

        A position is the number of calls of `receive`, and the number of the last signal that they have
        returned.
        """
        with self._lock:
            values = [(key, entry["value"]) for key, (entry, _) in self._entries.items()]
        positions: dict[str, tuple[int, int]] = {}
        for key, value in values:
            for series, calls, received in positions_in(key.space, key.name, value):
                known = positions.get(series, (0, 0))
                positions[series] = max(known[0], calls), max(known[1], received)
        return positions

    def bytes_after(self, key: Key, size: int, removed: Iterable[Key]) -> int:
        """Returns the size of all values after one has been put and others removed."""
        with self._lock:
            return self._bytes + size - sum(self._entries[it][1] for it in {key, *removed} if it in self._entries)

    def put(self, key: Key, entry: dict[str, Any], size: int | None = None, removed: Iterable[Key] = ()) -> None:
        if not _is_counted(key):
            size = 0
        elif size is None:
            size = len(encode_json(entry["value"]))
        with self._lock:
            self.remove(removed)
            # Replace the entry instead of removing and adding it, because another thread may read it without
            # the lock.
            old = self._entries.get(key)
            self._entries[key] = entry, size
            self._bytes += size - (0 if old is None else old[1])
            self.count += old is None and _is_counted(key)

    def remove(self, keys: Iterable[Key]) -> None:
        with self._lock:
            for key in self._entries.keys() & keys:
                self._bytes -= self._entries.pop(key)[1]
                self.count -= _is_counted(key)


def _is_counted(key: Key) -> bool:
    return key.space == "steps" or re.search(r"#[0-9]+$", key.name) is None
