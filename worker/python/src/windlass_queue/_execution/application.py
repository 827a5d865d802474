"""Defines the part of `Windlass` that runs handlers."""

import contextlib
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from .._client import Client, Server
from .._declarations import Around, Declarations, Registry
from .._values import signature_of


class Application(Client, Protocol):
    _handlers: Registry
    _declarations: Declarations
    around: list[Around]
    lifespan: Callable[..., AbstractAsyncContextManager[Any]] | None

    def _servers(self) -> list[Server]: ...


def open_lifespan(app: Application) -> AbstractAsyncContextManager[Any]:
    """Calls the application's `lifespan`, with the application if it has a required parameter."""
    if (lifespan := app.lifespan) is None:
        return contextlib.nullcontext()
    try:
        signature_of(lifespan).bind()
    except TypeError:
        manager = lifespan(app)
    else:
        manager = lifespan()
    if not isinstance(manager, AbstractAsyncContextManager):
        raise TypeError("lifespan must return an async context manager; decorate it with @asynccontextmanager")
    return manager
