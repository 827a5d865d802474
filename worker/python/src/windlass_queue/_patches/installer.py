"""Replaces functions of other packages, unless a worker has turned that off."""

import functools
from collections.abc import Callable
from typing import Any

from .._core import warn_once

is_enabled = True


def patch(target: object, name: str, replacement: Callable[..., Any]) -> None:
    """Replaces a method of a class or object once. `replacement` gets the original, followed by the arguments."""
    if not is_enabled:
        return
    try:
        original = getattr(target, name)
        # `functools.wraps` copies this mark, so it survives the wrappers of other libraries.
        if replacement in (installed := getattr(original, "windlass_patches", ())):
            return

        @functools.wraps(original)
        def call(*args: Any, **kwargs: Any) -> Any:
            return replacement(original, *args, **kwargs)

        vars(call)["windlass_patches"] = (*installed, replacement)
        setattr(target, name, call)
    except (AttributeError, TypeError) as error:
        warn_once(name, 'cannot patch %s (%s); see "Patches" on the page "The Python worker"', error)
