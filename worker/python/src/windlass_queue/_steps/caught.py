"""Keeps the failure of a `step` that the handler catches, so that later runs take the same branch.

The failure is saved before the run begins or stores something new. If its error leaves the handler after all, it
is *withdrawn*: its record gets `failures: 0`, and the step runs again.
"""

import collections
import dataclasses
import dis
from collections.abc import Collection, Iterator

from .._core import members_of
from .._errors import StepFailed, ValueNotSaved
from .branches import Branch, current_branch, joined_by
from .run import Run
from .saved_errors import describe_error, error_text, rebuild_error
from .scopes import Scope
from .table import FAILED, Failure, Key, StepTable
from .tasks import tasks_of


@dataclasses.dataclass(eq=False)
class _Raised:
    """A failure that this run has raised to the handler."""

    key: Key
    error: BaseException
    scope: Scope
    #: The branches that were running beside the step. Their calls do not show that the error was handled.
    siblings: set[Branch]
    is_replayed: bool
    #: Whether the error lacks the class or an attribute of the original.
    is_partial: bool
    #: Whether the handler has reacted to it with another call.
    is_followed: bool = False
    #: Whether one of these calls was a wait.
    has_waited: bool = False
    #: The errors that have come out of later steps.
    later: list[BaseException] = dataclasses.field(default_factory=list)


class CaughtFailures:
    def __init__(self, run: Run, table: StepTable, branches: Collection[Branch]) -> None:
        self._run, self._table, self._branches = run, table, branches
        self._raised: list[_Raised] = []
        #: How often each name has failed in this run. A handler may retry a step in a loop of its own.
        self._counts: collections.Counter[Key] = collections.Counter()
        #: The number of failures that this run has raised.
        self.total = 0

    def record(self, key: Key, error: Exception, raised: BaseException) -> None:
        """Notes a new failure. Later runs get `error`, and this one gets `raised`."""
        if not self._run.is_closed or self._run.is_in_step():
            self._add(key, raised, is_replayed=False)
            failure = {"failures": self._counts[key], "error": error_text(error), "wait": None}
            self._table.deferred[key] = {FAILED: failure | {"caught": describe_error(error)}}

    def is_replayed(self, key: Key, failure: Failure) -> bool:
        return failure.caught is not None and self._counts[key] < failure.failures

    def replay(self, key: Key, failure: Failure) -> Exception:
        error, is_whole = rebuild_error(failure.caught or {}, failure.error)
        self._add(key, error, is_replayed=True, is_partial=not is_whole)
        return error

    def _add(self, key: Key, error: BaseException, *, is_replayed: bool, is_partial: bool = False) -> None:
        scope = self._run.root.current()
        with self._run.lock:
            others = (tasks := tasks_of(self._run.job) | {*self._branches}) - {current_branch(), scope.owner}
            siblings = {it for it in others if tasks.isdisjoint(joined_by(it))}
            self._counts[key] += 1
            self.total += 1
            self._raised.append(_Raised(key, error, scope, siblings, is_replayed, is_partial))

    def note_call(self, key: Key, branch: Branch) -> None:
        for raised in self._raised:
            if branch not in raised.siblings:
                raised.is_followed = True
                raised.has_waited |= key.space == "waits"

    def forget(self, keys: Collection[Key]) -> None:
        """Drops the failures and unsaved records of a step's function or a turn that has ended."""
        if self._raised or self._table.deferred:
            with self._run.lock:
                self._raised = [it for it in self._raised if it.key not in keys]
                for key in keys:
                    self._counts.pop(key, None)
                    self._table.deferred.pop(key, None)

    def find_other_branch(self) -> _Raised | None:
        """Returns an incomplete replayed failure after which the caller has skipped the stored records."""
        suspects = (it for it in self._raised if it.is_partial and current_branch() not in it.siblings)
        return next((it for it in suspects if self._table.has_stopped_at(it.key)), None)

    def find_unhandled(self, error: BaseException, scope: Scope) -> _Raised | None:
        """Returns a replayed failure that has led to `error`, although an earlier run has gone on from it."""
        for raised in self._inside(scope):
            # An attribute that the error lacks causes another one.
            is_cause = raised.is_replayed and self._stands_for(error, raised, with_any_context=raised.is_partial)
            if is_cause and self._table.has_passed(raised.key):
                return raised
        return None

    def withdraw(self, error: BaseException | None, scope: Scope) -> Iterator[Key]:
        """Yields the steps that must run again, now that a step's function or the handler has ended."""
        for raised in self._inside(scope):
            self._table.deferred.pop(raised.key, None)
            has_gone_on = raised.is_followed or self._table.has_passed(raised.key)
            if error and (not has_gone_on or self._stands_for(error, raised)):
                yield raised.key
        for raised in self._raised:
            raised.later += [error] if error and scope.step else []

    def explain(self, error: BaseException | None) -> str:
        """Says why the run after this error will not try a step again, unless the error is that of another step."""
        for raised in reversed(self._inside(self._run.root)):
            is_kept = (
                raised.is_replayed and self._table.failure(raised.key) and not self._table.is_withdrawn(raised.key)
            )
            if error and is_kept and all(error is not it for it in raised.later):
                return f"the step {raised.key.name!r} stays failed; to try it again, use `raise ... from` its error"
        return ""

    def _inside(self, scope: Scope) -> list[_Raised]:
        return [it for it in self._raised if (scope in it.scope.chain() if scope.step else not it.scope.step)]

    def _stands_for(self, error: BaseException, raised: _Raised, *, with_any_context: bool = False) -> bool:
        """Whether `error` is the failure, contains it, or was raised because of it."""
        # An error inside an `except` clause has that context even if it belongs to the fallback.
        may_replace = not (raised.is_replayed or raised.has_waited)
        errors: list[BaseException | None] = [error]
        for it in errors:
            if it is None or any(it is later for later in raised.later):
                continue
            if it is raised.error:
                return True
            if not isinstance(it, (StepFailed, ValueNotSaved)) and all(it is not other.error for other in self._raised):
                context = it.__context__ if with_any_context or (may_replace and _is_raised_in_clause(it)) else None
                parts = (it.__cause__, context, *members_of(it))
                errors += [part for part in parts if all(part is not known for known in errors)]
        return False


def _is_raised_in_clause(error: BaseException) -> bool:
    """Whether an error comes from a `raise` in the frame that has caught its context."""
    last, caught = error.__traceback__, error.__context__ and error.__context__.__traceback__
    if not (last and caught):
        return False
    while last.tb_next:
        last = last.tb_next
    is_raise = last.tb_frame.f_code.co_code[last.tb_lasti] == dis.opmap["RAISE_VARARGS"]
    return is_raise and last.tb_frame is caught.tb_frame
