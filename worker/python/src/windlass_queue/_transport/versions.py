"""Recognises that a server is too old for a request."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from .._classification import unknown_member
from .._errors import WindlassError

T = TypeVar("T")


@contextlib.contextmanager
def needs_0_1_2(feature: str, *keys: str, version: str = "0.1.2") -> Iterator[None]:
    """Raises the code `unsupported` if the server lacks the route, or with `keys` one of these keys of the body."""
    try:
        yield
    except WindlassError as error:
        if not (unknown_member(str(error)) in keys if keys else error.reason == "unknown_route"):
            raise
        raise WindlassError(
            f"{feature} needs a server of version {version} or later", "unsupported", error.status
        ) from error


def with_optional(members: dict[str, Any], request: Callable[[dict[str, Any]], T]) -> T:
    """Passes optional members of a body to `request`, and repeats it without those that the server does not know."""
    try:
        return request(members)
    except WindlassError as error:
        if (unknown := unknown_member(str(error))) not in members:
            raise
    return with_optional({name: it for name, it in members.items() if name != unknown}, request)
