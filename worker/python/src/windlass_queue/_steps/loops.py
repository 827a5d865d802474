"""Runs `loop`, which replaces the steps, waits and signals of each turn with one saved state."""

import contextlib
import math
from collections.abc import Callable, Iterator
from typing import Any

from .._core import offload, pause, running
from .._errors import Dead
from .._values import check_function, decode, encode, result_codec
from .calls import call_anywhere
from .engine import TURN_POLL, Steps
from .scopes import Scope
from .table import Key
from .unfinished import refuse_unfinished


class Loop:
    """One call of `loop`."""

    def __init__(self, steps: Steps, name: str, function: Callable[[Any], Any], start: Any) -> None:
        check_function(function, f"loop({name!r}, turn, 0)")
        self._steps, self._name, self._function = steps, name, function
        self._codec = result_codec(function, steps.app.strict_values)
        #: The value of the loop's step. `series` has the positions of the series that the finished turns have read.
        self._record: dict[str, Any] = {"turn": 0, "state": encode(self._codec, start), "done": False, "series": {}}
        #: The server's time at which the current turn began. It is infinite if that was during this run.
        self._began_at = math.inf

    async def run(self) -> Any:
        steps = self._steps
        with steps.claim(Key("steps", self._name)):
            await steps.aload()
            if self._resume():
                await offload(self._save_start)
            while not self._record["done"]:
                with await steps.aturn(self._name):
                    scope, state = self._next_turn()
                with self._calling(scope):
                    following = await call_anywhere("aloop", self._function, state)
                while self._is_active(scope):
                    await pause(TURN_POLL)
                await offload(self._save, scope, state, following)
        return self._state()

    def _resume(self) -> bool:
        """Reads the loop's record. Returns whether one must be saved before the first turn."""
        steps = self._steps
        steps.check_count(key := Key("steps", self._name))
        if (step := steps.table.get(key)) is None or steps.is_stale(key):
            return True
        if not isinstance(record := step["value"], dict) or not record.keys() >= self._record.keys():
            raise TypeError(f"the job has saved {self._name!r} as a step and not as a loop; give the loop another name")
        self._record, self._began_at = record, step.get("at", math.inf)
        for series, (calls, received) in record["series"].items():
            steps.advance_series(series, calls, received)
        return False

    def _save_start(self) -> None:
        """Keeps the first state, and marks the start of the first turn, so that it inherits no earlier step."""
        self._steps.check_not_cancelled(self._name)
        with self._steps.turn():
            self._steps.store(self._name, self._record)

    def _state(self) -> Any:
        return decode(self._name, self._codec, self._record["state"])

    def _next_turn(self) -> tuple[Scope, Any]:
        self._steps.check_not_cancelled(self._name)
        return self._steps.scope().for_turn(self._name, self._record["turn"], self._began_at), self._state()

    @contextlib.contextmanager
    def _calling(self, scope: Scope) -> Iterator[None]:
        # Loops may run side by side in plain threads, which have no context to pass on.
        counted = contextlib.nullcontext() if not running.get() else self._steps.loop_turns.one()
        with counted, scope.entered(), self._steps.checks.around_work(f"a turn of {self._name!r}") as check:
            yield
        scope.has_returned = True
        check()

    def _is_active(self, scope: Scope) -> bool:
        """A step that is saved after the end of its turn would be mistaken for a step of the next turn."""
        self._steps.check_alive()
        return scope.active > 0

    def _save(self, scope: Scope, state: Any, following: Any) -> None:
        if following is not None and scope.kept_signal is not None:
            problem = f"every turn of {self._name!r} would get the signal {scope.kept_signal!r} again"
            advice = "use a series with send and receive, or give the signal another name"
            raise Dead(f"{problem}, because a wait outside the loop has that name; {advice}")
        try:
            plain = encode(self._codec, state if following is None else following)
        except TypeError:
            refuse_unfinished(following, f"the result of a turn of {self._name!r}")
            raise
        record = {
            "turn": self._record["turn"] + 1,
            "state": plain,
            "done": following is None,
            "series": self._record["series"] | {name: list(self._steps.series[name]) for name in scope.series},
        }
        with self._steps.turn():
            self._steps.store(self._name, record, scope.used)
        self._steps.free(scope, are_deleted=True)
        self._record, self._began_at = record, math.inf
