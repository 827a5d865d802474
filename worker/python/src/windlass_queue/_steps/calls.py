"""Calls the functions that a handler passes to steps, and saves what they return."""

import asyncio
import contextlib
import inspect
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from .._core import ending_forks, has_event_loop, is_snooze, offload, warn_once
from .._errors import Dead, WindlassError
from .._values import check_function, encode, is_built_in, refuse_async, result_codec, try_read_iterators, unwrap
from .engine import Steps
from .table import FAILED, Key
from .unfinished import find_unfinished

#: Returns the value to save for an error of a step's function.
OnError = Callable[[Exception], Any]


async def run_step(steps: Steps, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    check_function(function, f"step({name!r}, charge, order)")
    with steps.claim(Key("steps", name)), steps.undecided.one(), await steps.aturn(name):
        await steps.aload()
        if not steps.has_result(name):
            await StepCall(steps, name, function).run(partial(function, *args, **kwargs))
        return steps.result(name, function)


class StepCall:
    """One call of a step's function. The caller must be inside `Steps.claim` and `Steps.turn`."""

    def __init__(self, steps: Steps, name: str, function: Callable[..., Any], on_error: OnError | None = None) -> None:
        steps.check_count(Key("steps", name))
        steps.check_not_cancelled(name)
        self._steps, self._name, self._function, self._on_error = steps, name, function, on_error
        self._codec = result_codec(function, steps.app.strict_values)
        self._is_outermost = steps.scope().step is None
        self._scope = steps.scope().for_step(name)
        self._value: Any = None
        self._failure: Any = None
        if self._is_outermost and (failed := steps.raised - {name}) and isinstance(sys.exc_info()[1], Exception):
            advice = "a retry would run the failed step again after this one; to save the error instead, use try_step"
            warn_once(
                steps.job.kind, "%s runs the step %r after an error of the step %r; %s", name, min(failed), advice
            )

    async def run(self, call: Callable[[], Any]) -> None:
        is_async = inspect.iscoroutinefunction(unwrap(self._function))
        if not has_event_loop():
            with self._calling():
                self._value = call()
            refuse_async(self._value, "atry_step" if self._on_error else "astep")
            self._save()
        elif is_async or not await asyncio.to_thread(self._run_plain, call):
            try:
                with self._calling():
                    self._value = await (call() if is_async else self._value)
            except asyncio.CancelledError:
                if self._is_outermost:
                    self._steps.cancelled.add(self._name)
                raise
            await offload(self._save)

    def _run_plain(self, call: Callable[[], Any]) -> bool:
        """Runs and saves the step in a thread, which goes on if its task is cancelled.

        Returns `False` if the function has returned an awaitable.
        """
        with self._scope.entered(), self._steps.turn():
            with self._calling():
                self._value = call()
            if inspect.isawaitable(self._value):
                return False
            self._save()
            return True

    @contextlib.contextmanager
    def _calling(self) -> Iterator[None]:
        self._steps.raised.discard(self._name)
        self._steps.cancelled.discard(self._name)
        try:
            with (
                self._scope.entered(),
                ending_forks(),
                self._steps.checks.around_work(f"the step {self._name!r}") as check,
            ):
                yield
        except Exception as error:
            # The next call of the function passes its inner steps again.
            self._steps.free(self._scope)
            if self._on_error is None:
                if self._is_outermost and not is_snooze(self._steps.job, error):
                    self._steps.raised.add(self._name)
                    self._steps.waits.set_aside()
                raise
            self._value, self._failure = None, self._on_error(error)
        else:
            # Later runs skip the function, so a step must not be saved while a part of its work is undone.
            check()

    def _run_generators(self) -> None:
        """The errors and writes of a generator in the value count as those of the function."""
        with self._calling():
            self._value, failure = try_read_iterators(self._value)
            # An invalid item or a closed cursor would fail every attempt, so `_encode` reports it.
            if failure is not None and not failure.has_invalid_item() and find_unfinished(failure.source):
                raise failure.error

    def _save(self) -> None:
        if not self._steps.app.strict_values and not is_built_in(self._value):
            self._run_generators()
        plain = self._failure or self._encode()
        earlier = self._steps.table.failure(self._name)
        forget = {Key("waits", earlier.wait)} if earlier is not None and earlier.wait is not None else set()
        # A later run skips the function, so the end of the turn would miss the inner steps.
        if self._scope.turns and (self._failure is None or plain[FAILED]["wait"] is None):
            forget |= self._scope.used
        try:
            self._steps.store(self._name, plain, forget or None)
        except WindlassError as error:
            if error.code != "unsupported" or not forget:
                raise
            # The function has had its effect, so its result must be saved on an older server too.
            self._steps.store(self._name, plain)

    def _encode(self) -> Any:
        try:
            return encode(self._codec, self._value)
        except (TypeError, ValueError) as error:
            # Every further attempt would repeat the step's effect and then fail in the same way.
            problem = f"it is or contains {work}" if (work := find_unfinished(self._value)) else error
            raise Dead(f"the step {self._name!r} has run, but its result cannot be saved: {problem}") from error


async def call_anywhere(async_method: str, function: Callable[..., Any], *args: Any) -> Any:
    """Awaits the call of an async function. Any other runs in a thread, where it may use the blocking methods."""

    def run_plain() -> Any:
        with ending_forks():
            return function(*args)

    if not has_event_loop():
        return refuse_async(function(*args), async_method)
    value = function(*args) if inspect.iscoroutinefunction(unwrap(function)) else await asyncio.to_thread(run_plain)
    return await value if inspect.isawaitable(value) else value
