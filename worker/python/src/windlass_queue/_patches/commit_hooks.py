"""Sends the jobs of a commit even if an earlier callback raises, after which Django drops the remaining callbacks."""

from collections.abc import Callable
from typing import Any

from .installer import patch


class _Callback:
    """A callback for `on_commit` that runs at most once."""

    def __init__(self, function: Callable[[], object]) -> None:
        self._functions = [function]

    def __call__(self) -> None:
        if self._functions:
            self._functions.pop()()


def on_commit(connection: Any, function: Callable[[], object]) -> None:
    connection.on_commit(_Callback(function))
    patch(connection, "run_and_clear_commit_hooks", _run_hooks)


def _run_hooks(original: Any) -> None:
    # A test may have replaced the method with a mock.
    callbacks = getattr(getattr(original, "__self__", None), "run_on_commit", ())
    own = [entry[1] for entry in callbacks if isinstance(entry[1], _Callback)]
    try:
        original()
    finally:
        for callback in own:
            callback()
