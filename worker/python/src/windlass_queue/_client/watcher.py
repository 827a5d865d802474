"""Waits for the ends of many jobs with few requests."""

import collections
import re
import threading
import time
from typing import Any

from .._core import start_thread, without_none
from .._errors import WindlassError, is_transient, malformed
from .._transport import Connection
from .waiter import Waiter, settle

#: The requests in flight.
REQUESTS_MAX = 24
#: A request with more jobs is costly to repeat, so it has the longest hold and is never superseded.
_SMALL_JOBS_MAX = 200
#: How long the server holds a small request, in seconds, by the number of superseded ones. A request in flight cannot
#: get further jobs, so a new one takes over its jobs. The more often that happens, the sooner the next one ends.
_HOLDS = (25.0, 1.0, 0.2, 0.05)
#: How long the server holds the last free request. It takes turns among the jobs that the others have no room for.
_LAST_HOLD = 0.5
#: How long callers poll after a request was refused, for example by a proxy, in seconds.
_REFUSAL_SECONDS = 60.0
_ID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Watch(Waiter[dict[str, Any]]):
    """A wait for one job. Its outcome is the job, an error, or `None` if the caller should ask for the job itself."""

    __slots__ = ("id", "position", "queue")

    def __init__(self, id: str, queue: str | None, is_async: bool, position: dict[str, int] | None = None) -> None:
        super().__init__(is_async)
        self.id, self.queue = id, queue
        #: The place in the job's output, for a reader of that.
        self.position = position


class Watcher:
    """The waits of one process for the jobs of one namespace. Each request in flight has a thread."""

    #: How long a thread gathers watches before each request, in seconds.
    _pause = 0.0
    #: The server's limit for the jobs of one request.
    _jobs_max = 1_000

    def __init__(self, server: Connection) -> None:
        self._server = server
        self._lock = threading.RLock()
        self._unasked: collections.deque[Watch] = collections.deque()
        #: The watches of each request in flight. A superseded request has none.
        self._requests: dict[object, list[Watch]] = {}
        #: The requests that return soon or have just returned. Their threads then take the new watches, so no
        #: further thread is needed.
        self._short: set[object] = set()
        self._is_starting = False
        self._refused_until = 0.0

    def watch(self, id: str, queue: str | None, is_async: bool) -> Watch | None:
        """Returns `None` if the caller has to poll."""
        # Another spelling of an id would not be recognised in the response, or would fail the whole request.
        if time.monotonic() < self._refused_until or not _ID.fullmatch(id):
            return None
        return self._add(Watch(id, queue, is_async))

    def _is_passed_on(self, error: Exception) -> bool:
        """After any other error, each caller asks for its job and gets its own error."""
        return isinstance(error, WindlassError) and is_transient(error)

    def _add(self, watch: Watch) -> Watch:
        with self._lock:
            self._unasked.append(watch)
            self._start_if_needed()
        return watch

    def _start_if_needed(self) -> None:
        if self._is_starting or not self._unasked or len(self._requests) >= REQUESTS_MAX:
            return
        if not self._short or len(self._unasked) >= self._jobs_max:
            try:
                start_thread("results", self._run)
                self._is_starting = True
            except RuntimeError:
                self._give_up([])  # The interpreter is exiting, or has too many threads.

    def _give_up(self, watches: list[Watch]) -> None:
        self._refused_until = time.monotonic() + _REFUSAL_SECONDS
        settle((watch, None) for watch in (*watches, *self._unasked))
        self._unasked.clear()

    def _run(self) -> None:
        key = object()
        time.sleep(self._pause)
        with self._lock:
            self._is_starting = False
            watches, hold = self._begin(key)
        while watches:
            outcomes: list[tuple[Watch, object]] | None
            try:
                outcomes = self._ask(watches, hold)
            except Exception as error:  # noqa: BLE001  The callers raise it.
                outcomes = [(watch, error) for watch in watches] if self._is_passed_on(error) else None
            with self._lock:
                if outcomes is None:
                    self._give_up(watches)
                else:
                    settle(outcomes)
                self._unasked.extend(watch for watch in self._requests[key] if not watch.is_done)
                self._requests[key] = []
                self._short.add(key)
            time.sleep(self._pause)
            with self._lock:
                del self._requests[key]
                self._short.discard(key)
                watches, hold = self._begin(key)

    def _begin(self, key: object) -> tuple[list[Watch], float]:
        """Registers the next request of a thread, and returns its watches and its hold."""
        watches: list[Watch] = []
        while self._unasked and len(watches) < self._jobs_max:
            if not (watch := self._unasked.popleft()).is_done:
                watches.append(watch)
        if not watches:
            return [], 0
        for others in self._requests.values():
            if len(watches) + len(others) <= _SMALL_JOBS_MAX:
                watches += (watch for watch in others if not watch.is_done)
                others.clear()
        superseded = sum(not others for others in self._requests.values())
        hold = _HOLDS[0 if len(watches) > _SMALL_JOBS_MAX else min(superseded, len(_HOLDS) - 1)]
        if hold == _HOLDS[-1]:
            self._short.add(key)
        self._requests[key] = watches.copy()
        if len(self._requests) >= REQUESTS_MAX:
            hold = min(hold, _LAST_HOLD)
        self._start_if_needed()
        return watches, hold

    def _ask(self, watches: list[Watch], hold: float) -> list[tuple[Watch, object]]:
        keys = dict.fromkeys((watch.id, watch.queue) for watch in watches)
        body = {
            "jobs": [without_none({"id": id, "queue": queue}) for id, queue in keys],
            "timeout_ms": int(hold * 1000),
        }
        response = self._server.request_at_once("POST", "/jobs/wait", body, wait=hold)
        found: dict[tuple[str, str | None], object] = {}
        for job in response["jobs"]:
            found[job["id"], job["queue"]] = found[job["id"], None] = job
        for error in response["errors"]:
            is_missing = error["code"] == "not_found"
            found[error["id"], error.get("queue")] = (
                WindlassError(error["detail"], "not_found", 404) if is_missing else None
            )
        if found and found.keys().isdisjoint(keys):
            raise malformed("the response has other jobs than the request")
        return [(watch, found[watch.id, watch.queue]) for watch in watches if (watch.id, watch.queue) in found]
