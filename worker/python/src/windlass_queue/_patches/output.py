"""Discards the output of a worker that cannot be written."""

import contextlib
import functools
import io
import os
import sys
from collections.abc import Callable

from .installer import patch


def tolerate_unwritable_output() -> None:
    """Keeps a closed pipe or a full log disk from stopping all work."""
    for stream in (sys.__stdout__, sys.__stderr__):
        buffer = getattr(stream, "buffer", None)
        # The stream itself is not replaced, because other modules may already refer to it.
        if isinstance(file := getattr(buffer, "raw", buffer), io.FileIO):
            patch(file, "write", _write_or_discard)


def _write_or_discard(original: Callable[[bytes], int], data: bytes) -> int:
    try:
        return original(data)
    except OSError as error:
        # An error without a number comes from a signal handler, such as the `TimeoutError` of an alarm.
        if error.errno is None:
            raise
        _warn_once_about_output(str(error))
        return memoryview(data).nbytes


@functools.cache
def _warn_once_about_output(cause: str) -> None:
    """It does not use `logging`, which may write to the stream whose lock this thread holds."""
    with contextlib.suppress(OSError):
        os.write(2, f"windlass-worker: output is lost, because it cannot be written ({cause})\n".encode())
