"""Ends a process that a handler has forked before it reaches the worker's code, where it would report the job."""

import contextlib
import os
import sys
import traceback
from collections.abc import Iterator
from typing import NoReturn


@contextlib.contextmanager
def ending_forks() -> Iterator[None]:
    """A process that is forked inside the block exits when it leaves the block, as at the end of a program."""
    pid = os.getpid()
    try:
        yield
    except BaseException as error:
        if os.getpid() != pid:
            _exit(error)
        raise
    if os.getpid() != pid:
        _exit(None)


def _exit(error: BaseException | None) -> NoReturn:
    """Skips the exit handlers, which belong to the parent."""
    status = 1
    try:
        cause = error.code if isinstance(error, SystemExit) else error
        if cause is None or isinstance(cause, int):
            status = (cause or 0) & 0xFF
        elif isinstance(cause, BaseException):
            traceback.print_exception(cause)
        else:
            print(cause, file=sys.stderr)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(status)
