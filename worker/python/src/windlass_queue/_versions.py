"""Recognises that a server is too old for a request."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from ._errors import WindlassError


def lacks_route(error: WindlassError) -> bool:
    return error.status == 405 or (error.status == 404 and "there is nothing at" in str(error))


def lacks_key(error: WindlassError, key: str) -> bool:
    return error.status in (400, 422) and f'there is no key "{key}"' in str(error)


@contextlib.contextmanager
def needs_0_1_2(feature: str, *keys: str) -> Iterator[None]:
    """Raises the code `unsupported` if the server lacks the route, or with `keys` one of these keys of the body."""
    try:
        yield
    except WindlassError as error:
        if not (any(lacks_key(error, key) for key in keys) if keys else lacks_route(error)):
            raise
        raise WindlassError(
            f"{feature} needs a server of version 0.1.2 or later", "unsupported", error.status
        ) from error
