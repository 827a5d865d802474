"""Warns when a job that was declared for one namespace is sent to another."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence

from .logs import warn_once


class Origin:
    """The namespaces of one `Windlass`. They are found at first use, because the environment may be loaded late."""

    def __init__(self, find: Callable[[], Sequence[str]] = tuple) -> None:
        self._find = find

    def __reduce__(self) -> tuple[type[Origin], tuple[()]]:
        """A pickled job must not contain the access token."""
        return Origin, ()

    @functools.cached_property
    def _names(self) -> frozenset[str]:
        try:
            return frozenset(self._find())
        except ValueError:
            return frozenset()  # A client that only declares jobs needs no valid settings.

    def may_overlap(self, other: Origin) -> bool:
        """Whether both may use one namespace. Servers are not compared, because one server can have several URLs."""
        return not (self._names and other._names and self._names.isdisjoint(other._names))

    def warn_if_foreign(self, kind: str, declared: Origin | None) -> None:
        """Checks a job that this client sends. It raises no error, because a program may do this on purpose."""
        if declared is None or declared is self or not declared._names or self._names <= declared._names:
            return
        source, target = ", ".join(sorted(declared._names)), ", ".join(sorted(self._names))
        problem = f"a job of the kind {kind} was declared for the namespace {source}, but is sent to {target}"
        warn_once(problem, "%s; if that is intended, declare it on the client that sends it")
