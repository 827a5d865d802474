"""Warns when a job that was declared for one namespace is sent to another."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Sequence

log = logging.getLogger("windlass")

#: The kinds and pairs of namespaces about which this process has warned.
_warned: set[tuple[str, frozenset[str], frozenset[str]]] = set()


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
        if (key := (kind, declared._names, self._names)) not in _warned:
            _warned.add(key)
            source, target = (", ".join(sorted(names)) for names in key[1:])
            text = "a job of the kind %s was declared for the namespace %s, but is sent to %s; %s"
            log.warning(text, kind, source, target, "if that is intended, declare it on the client that sends it")
