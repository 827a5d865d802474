"""Recognises that a server is too old for a request."""

from collections.abc import Callable
from typing import Any, TypeVar

from .._classification import unknown_member
from .._errors import WindlassError

T = TypeVar("T")


def with_optional(members: dict[str, Any], request: Callable[[dict[str, Any]], T]) -> T:
    """Passes optional members of a body to `request`, and repeats it without those that the server does not know."""
    try:
        return request(members)
    except WindlassError as error:
        if (unknown := unknown_member(str(error))) not in members:
            raise
    return with_optional({name: it for name, it in members.items() if name != unknown}, request)
