"""Imports the application that the command names, and sets up its log."""

import importlib
import inspect
import logging
import os
import sys
from collections.abc import Sequence
from types import ModuleType

from .._app import Windlass
from .._core import log
from .._execution import AttemptLogHandler


class TargetError(Exception):
    """A target names no `Windlass`. The message is enough without a traceback."""


def load(targets: Sequence[str]) -> list[Windlass]:
    """Imports each `MODULE[:NAME]`. The name is a `Windlass`, or a function that returns one or a list of them."""
    if sys.path[0] not in ("", os.getcwd()):
        sys.path.insert(0, os.getcwd())
    return list(dict.fromkeys(app for target in targets for app in _load(target)))


def _load(target: str) -> list[Windlass]:
    path, _, name = (part.strip() for part in target.partition(":"))
    module = _import(path)
    # Search the module only if the name is not found, because the search evaluates lazy objects such as
    # Django's settings.
    if not hasattr(module, name):
        if name or len(known := _known(module)) != 1:
            raise TargetError(f"{target} does not name an object of {module.__name__}; {_hint(module)}")
        name = known[0]
    found = getattr(module, name)
    found = found() if inspect.isfunction(found) else found
    apps = list(found) if isinstance(found, (list, tuple)) else [found]
    if not apps or not all(isinstance(app, Windlass) for app in apps):
        raise TargetError(f"{target} is a {type(found).__name__}, not a Windlass; {_hint(module)}")
    return apps


def _known(module: ModuleType) -> list[str]:
    return [name for name, value in vars(module).items() if isinstance(value, Windlass)]


def _hint(module: ModuleType) -> str:
    return f"write {module.__name__}:{known[0]}" if (known := _known(module)) else "the module has no Windlass object"


def _import(path: str) -> ModuleType:
    # Shells complete file names, so `./shop/jobs.py` is accepted for `shop.jobs`.
    name = os.path.normpath(path).removesuffix(".py").replace(os.sep, ".")
    if not all(name.split(".")):
        raise TargetError(f"{path!r} is not a module below the current directory; write it as shop.jobs:jobs")
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if not f"{name}.".startswith(f"{error.name}."):
            raise  # The module exists, and one of its own imports failed.
        raise TargetError(f"there is no module {name} in {os.getcwd()} or among the installed packages") from None


def configure_logging(level: str | None) -> None:
    """Logs to stderr, unless the application has configured logging."""
    # By default, `dictConfig` disables every logger that exists and that it does not name.
    log.disabled = False
    # An `AttemptLogHandler` prints nothing, so it must not count as the application's logging configuration.
    collectors = [handler for handler in logging.root.handlers if isinstance(handler, AttemptLogHandler)]
    for handler in collectors:
        logging.root.removeHandler(handler)
    if not log.hasHandlers():
        logging.basicConfig(
            level=level or "INFO", format="%(asctime)s %(levelname)s [%(process)d] %(name)s: %(message)s"
        )
        for console in logging.root.handlers:
            console.addFilter(_is_unprinted)
    for handler in collectors:
        logging.root.addHandler(handler)
    if level is not None or log.level == logging.NOTSET:
        log.setLevel(level or "INFO")


def _is_unprinted(record: logging.LogRecord) -> bool:
    """Whether no console handler of the application has printed the record on its way to the root logger."""
    logger: logging.Logger | None = logging.getLogger(record.name)
    while logger is not None and logger is not logging.root:
        for handler in logger.handlers:
            is_console = isinstance(handler, logging.StreamHandler) and not isinstance(handler, logging.FileHandler)
            if is_console and record.levelno >= handler.level and handler.filter(record):
                return False
        logger = logger.parent
    return True
