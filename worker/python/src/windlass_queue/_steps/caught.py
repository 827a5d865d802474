"""Keeps the failure of a `step` that the handler catches, so that later runs take the same branch.

The failure is saved before the run begins or stores something new. If its error leaves the handler after all, it
is *withdrawn*: its record gets `failures: 0`, and the step runs again.
"""

import collections
import dataclasses
import dis
import traceback
from collections.abc import Collection, Iterator

from .._core import members_of
from .._errors import Dead, Retry, Snooze, StepFailed, ValueNotSaved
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


class CaughtFailures:
    def __init__(self, run: Run, table: StepTable, branches: Collection[Branch]) -> None:
        self._run, self._table, self._branches = run, table, branches
        self._raised: list[_Raised] = []
        #: How often each name has failed in this run. A handler may retry a step in a loop of its own.
        self._counts: collections.Counter[Key] = collections.Counter()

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
            self._raised.append(_Raised(key, error, scope, siblings, is_replayed, is_partial))

    def note_call(self, branch: Branch) -> None:
        for raised in self._raised:
            raised.is_followed |= branch not in raised.siblings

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
            is_cause = raised.is_replayed and raised in self._behind(error, with_any_context=raised.is_partial)
            if is_cause and self._table.has_passed(raised.key):
                return raised
        return None

    def withdraw(self, error: BaseException | None, scope: Scope) -> Iterator[Key]:
        """Yields the steps that must run again, now that a step's function or the handler has ended."""
        behind = [*self._behind(error, with_any_context=False)]
        for raised in self._inside(scope):
            self._table.deferred.pop(raised.key, None)
            if raised in behind or (error and not (raised.is_followed or self._table.has_passed(raised.key))):
                yield raised.key

    def _inside(self, scope: Scope) -> list[_Raised]:
        return [it for it in self._raised if (scope in it.scope.chain() if scope.step else not it.scope.step)]

    def _behind(self, error: BaseException | None, *, with_any_context: bool) -> Iterator[_Raised]:
        """Yields the failures that `error` is, contains or stands for."""
        errors = [error]
        for it in errors:
            yield from (found := [raised for raised in self._raised if raised.error is it])
            # The failure of a later step does not stand for the one whose `except` clause it is in.
            if it is not None and not found and not isinstance(it, (StepFailed, ValueNotSaved)):
                context = it.__context__ if with_any_context or _replaces_context(it) else None
                parts = (it.__cause__, context, *members_of(it))
                errors += [part for part in parts if all(part is not known for known in errors)]


def _replaces_context(error: BaseException) -> bool:
    """Whether an error was raised in place of the one that was being handled.

    Any error inside an `except` clause has that context, also that of unrelated work after a fallback.
    """
    if isinstance(error, (Dead, Retry, Snooze)) or not (error.__context__ and (last := error.__traceback__)):
        return True
    while last.tb_next:
        last = last.tb_next
    is_raise = last.tb_frame.f_code.co_code[last.tb_lasti] == dis.opmap["RAISE_VARARGS"]
    return is_raise and any(frame is last.tb_frame for frame, _ in traceback.walk_tb(error.__context__.__traceback__))
