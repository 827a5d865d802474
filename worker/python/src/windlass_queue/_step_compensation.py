"""Runs `on_cancel`, which asks for a run after a cancellation, and compensates in that run."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

from ._errors import WindlassError
from ._http import in_thread
from ._step_calls import call_anywhere
from ._step_values import check_function, check_not_async, check_not_coroutine
from ._step_warnings import warn_once
from ._steps import ON_CANCEL_HEADER, TURN_POLL, Steps

_NAME = "on_cancel"


class Compensation:
    """One call of `on_cancel`."""

    def __init__(self, steps: Steps, function: Callable[[], Any]) -> None:
        check_function(function, "on_cancel(undo)")
        self._steps, self._function = steps, function
        self._header = steps.job.headers.get(ON_CANCEL_HEADER)

    def run(self) -> None:
        check_not_async(self._function, _NAME, "aon_cancel")
        self._claim()
        if self._header is None:
            self._register()
        elif self._header == "woken":
            while not self._steps.try_begin_compensation():
                time.sleep(TURN_POLL)
            self._steps.wait_for_children()
            self._steps.check_alive()
            self._steps.load()
            uses = self._steps.uses
            with self._steps.awaiting_all():
                check_not_coroutine(self._function(), _NAME, "aon_cancel")
            self._warn_if_steps_are_ignored(uses)
            while not self._steps.try_end_compensation():
                time.sleep(TURN_POLL)
        self._steps.check_alive()

    async def arun(self) -> None:
        self._claim()
        if self._header is None:
            await in_thread(self._register)
        elif self._header == "woken":
            while not self._steps.try_begin_compensation():
                await asyncio.sleep(TURN_POLL)
            # The request ends the turn, so it must be sent even if this task is cancelled.
            await asyncio.shield(in_thread(self._steps.wait_for_children))
            self._steps.check_alive()
            await self._steps.aload()
            uses = self._steps.uses
            with self._steps.awaiting_all():
                await call_anywhere(self._function)
            self._warn_if_steps_are_ignored(uses)
            while not self._steps.try_end_compensation():
                await asyncio.sleep(TURN_POLL)
        self._steps.check_alive()

    def _warn_if_steps_are_ignored(self, uses_before: int) -> None:
        steps = self._steps
        if steps.uses == uses_before and steps.table.has_steps():
            advice = "the code after on_cancel does not run again and sets no variable, so read its steps with saved"
            warn_once(steps.job.kind, "the compensation of %s has used no step; %s", advice)

    def _claim(self) -> None:
        steps = self._steps
        steps.check_alive()
        if steps.scope().parent is not None:
            raise RuntimeError("on_cancel is inside a step or loop, which later runs skip; call it in the handler")
        if steps.has_compensation:
            raise RuntimeError("on_cancel is called twice in this job; undo all steps in one function")
        steps.has_compensation = True

    def _register(self) -> None:
        with self._steps.turn():
            try:
                self._steps.flows.wake_on_cancel(self._steps.job)
            except WindlassError as error:
                self._steps.stop_after(error, _NAME)
