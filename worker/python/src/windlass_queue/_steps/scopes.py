"""Tracks which step and which turn of a loop the current thread or task is running in."""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Iterator
from contextvars import ContextVar

from .._core import Cost
from .._errors import Dead
from .._workflows import ContentKeys
from .branches import Branch
from .table import Key

#: The server's limit for the names that one save deletes.
TURN_NAMES_MAX = 1_000

_current: ContextVar[Scope | None] = ContextVar("windlass_scope", default=None)


def current_step() -> str | None:
    """Returns the name of the step whose function the caller is running in."""
    scope = _current.get()
    return scope.step if scope else None


@dataclasses.dataclass
class Draw:
    """The cost that a running step has drawn, and the amounts that its function has reported."""

    id: str
    cost: Cost
    used: dict[str, float] = dataclasses.field(default_factory=dict)


def current_draw() -> Draw | None:
    """Returns the draw of the step that the caller is running in, or of an enclosing one."""
    scope = _current.get()
    return next((it.draw for it in scope.chain() if it.draw), None) if scope else None


@dataclasses.dataclass(eq=False)
class Scope:
    """The handler itself, one call of a step's function, or one turn of a loop."""

    #: The branch that runs the handler or the function of the innermost turn.
    owner: Branch
    parent: Scope | None = None
    #: The name of the innermost step.
    step: str | None = None
    #: Names the enclosing turns, as in `@pages:3`. It is empty outside loops.
    turns: str = ""
    #: The server's time at which the innermost turn began. It is infinite if that was during this run.
    began_at: float = -math.inf
    #: The names that were used here and in inner scopes. The handler's own scope keeps none.
    used: set[Key] = dataclasses.field(default_factory=set)
    #: The waits of a turn that have not returned, which at the turn's end have lost a race. The flag says
    #: whether applications send signals to the wait's own name.
    losers: dict[Key, bool] = dataclasses.field(default_factory=dict)
    #: The unfinished calls of this scope, each with the last call of another branch that has ended beside it.
    winners: dict[Key, Key | None] = dataclasses.field(default_factory=dict)
    #: What the stored names begin with, if the innermost loop has its own names.
    prefix: str = ""
    #: The series that were read here and in inner scopes.
    series: set[str] = dataclasses.field(default_factory=set)
    #: A signal that this scope or an inner one has received but cannot delete, because a wait outside this
    #: scope has the same name.
    kept_signal: str | None = None
    #: The number of steps and waits in progress, here and in inner scopes.
    active: int = 0
    #: Whether the handler or the function of a turn has returned.
    has_returned: bool = False
    #: Whether one of its tasks has got `Suspended`.
    is_unwinding: bool = False
    #: The idempotency keys of `add_to_batch`.
    additions: ContentKeys | None = None
    #: The name of the loop, if this scope is one of its turns.
    loop: str | None = None
    #: Whether the function of a step has ended or timed out. Its threads and tasks may still run.
    is_over: bool = False
    has_emitted: bool = False
    draw: Draw | None = None

    def current(self) -> Scope:
        """Returns the caller's scope. Call it on the handler's scope.

        If the caller's context was copied from another job, this returns the handler's scope.
        """
        root = inner = _current.get()
        while root is not None and root.parent is not None:
            root = root.parent
        return inner if inner is not None and root is self else self

    def for_step(self, name: str) -> Scope:
        return Scope(self.owner, self, name, self.turns, self.began_at, prefix=self.prefix)

    def for_turn(self, loop: str, turn: int, began_at: float, prefix: str) -> Scope:
        return Scope(self.owner, self, self.step, f"{self.turns}@{loop}:{turn}", began_at, loop=loop, prefix=prefix)

    def record_output(self) -> dict[str, str] | None:
        """Notes that the scope has emitted output, and returns the JSON members that name its source.

        The source is the step or loop. Returns `None` if the step has already ended.
        """
        if self.step is None:
            return {"loop": self.loop} if self.loop else {}
        step = next(it for it in self.chain() if not it.loop)
        step.has_emitted = True
        return None if step.is_over else {"step": self.step}

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def chain(self) -> Iterator[Scope]:
        """Yields this scope and the enclosing ones, without the handler's."""
        scope = self
        while scope.parent is not None:
            yield scope
            scope = scope.parent

    def add_active(self, count: int) -> None:
        for scope in self.chain():
            scope.active += count

    def use(self, key: Key) -> None:
        for scope in self.chain():
            if scope.turns and key not in scope.used and len(scope.used) >= TURN_NAMES_MAX:
                advice = "do less in each turn, or use an inner loop"
                raise Dead(f"a turn of a loop may have at most {TURN_NAMES_MAX} steps, waits and signals; {advice}")
            scope.used.add(key)
