"""Stores which calls have lost a race, so that a replay cannot give the race another winner.

The stored order alone cannot prevent that, because a lock or I/O outside steps may keep a replay from reaching the
winner. A call has lost if another branch got an outcome after the call began, and the handler then cancels the call
or goes on without it.
"""

import asyncio
import contextlib
import math
from collections.abc import Iterator
from typing import Any

from .._values import fitting_name
from .branches import current_branch, is_queued_at_lock, join_of
from .run import Run
from .scopes import Scope
from .table import WON, Key, StepTable
from .tasks import tasks_of

LOCK_ADVICE = "use a lock or limiter inside a step, and not around it"


class Races:
    def __init__(self, run: Run, table: StepTable) -> None:
        self._run, self._table = run, table
        #: The stored steps that a new outcome has passed, and the futures of the tasks that were at a lock then.
        self._passed: set[Key] = set()
        self._queued: set[Any] = set()

    @contextlib.contextmanager
    def entering(self, key: Key, scope: Scope) -> Iterator[None]:
        """Surrounds a call that is not inside a step."""
        # Only a call of another branch than the scope's owner can win, and only if it is not cancelled.
        may_win = current_branch() is not scope.owner
        with self._run.lock:
            if not may_win and scope.winners:
                self._record(scope, [*scope.winners])
            scope.winners[key] = None
        try:
            yield
        except asyncio.CancelledError:
            with self._run.lock:
                self._record(scope, [key])
            may_win = False
            raise
        finally:
            with self._run.lock:
                scope.winners.pop(key, None)
                if may_win:
                    scope.winners = dict.fromkeys(scope.winners, key)
            if may_win and self._table.unreached_ends and not self._table.is_older(key, math.inf):
                self._note_passed()

    def _note_passed(self) -> None:
        steps = [it for it in self._table.ahead() if it.space == "steps"]
        if queued := [*filter(is_queued_at_lock, tasks_of(self._run.job) if steps else ())]:
            self._passed.update(steps)
            self._queued.update(map(join_of, queued))

    def _record(self, scope: Scope, losers: list[Key]) -> None:
        run, table = self._run, self._table
        for loser in losers if table.is_ordered and not (run.ending or run.is_closed or scope.has_returned) else ():
            if winner := scope.winners[loser]:
                key = Key("steps", fitting_name(f"{WON}{winner.name}"))
                for outer in scope.chain():
                    outer.used.add(key)
                pairs = table.deferred.get(key) or table.get(key).get("value", [])
                if (pair := [*loser, *winner]) not in pairs:
                    table.deferred[key] = [*pairs, pair]

    def has_skipped_winner(self) -> bool:
        """Whether the handler has cancelled a task at a lock, and the stored steps behind that lock are unreached.

        This covers a race whose loser made no call in the first run, and so could not be stored.
        """
        is_cancelled = any(it and it.cancelled() for it in self._queued)
        return is_cancelled and not self._passed.isdisjoint(self._table.unreached_ends)
