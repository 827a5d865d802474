"""Names the equivalent of a Celery method in the `AttributeError`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, ClassVar


class CeleryHints:
    """Adds advice to the `AttributeError` for a name of Celery."""

    __slots__ = ()
    #: The replacement for each name.
    _instead: ClassVar[Mapping[str, str]]

    # A type checker that saw this method would accept every attribute.
    if not TYPE_CHECKING:

        def __getattr__(self, name):
            if name in self._instead:
                raise AttributeError(f"{type(self).__name__} has no attribute {name!r}; use {self._instead[name]}")
            return object.__getattribute__(self, name)
