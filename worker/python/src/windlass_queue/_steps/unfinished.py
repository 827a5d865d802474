"""Detects unfinished work in a result, such as a coroutine, and converts other results that cannot be stored."""

import collections
import contextlib
import dataclasses
import gc
import inspect
import itertools
import json
import re
import subprocess
import threading
from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from concurrent.futures import Future
from multiprocessing.process import BaseProcess
from typing import Any

from pydantic import BaseModel

from .._core import OutgoingJob
from .._values import Unreadable, is_validating
from .._workflows import Workflow

#: The number of values that `find_unfinished` looks at. The limit also ends the search in a value that
#: contains itself.
_VALUES_MAX = 100_000


def describe_unfinished(value: Any) -> str | None:
    """Returns the end of the sentence "the handler returned ..." if the value is unfinished work."""
    if value is None or isinstance(value, (str, int, float, dict, list)):
        return None
    if inspect.isgenerator(value) or inspect.isasyncgen(value):
        return "a generator, whose body never ran; return a value or a list"
    if inspect.iscoroutine(value):
        value.close()
    if inspect.isawaitable(value) or isinstance(value, Future):
        return f"a {type(value).__name__} instead of its result; await it first"
    return None


def find_unfinished(result: Any) -> str | None:
    """Like `describe_unfinished`, but also searches the parts of the value at any depth.

    The search can be slow, and is meant for a result that could not be encoded.
    """
    found = None
    for value in _walk(result):
        # The search goes on, so that every coroutine is closed.
        found = describe_unfinished(value) or _describe_lazy(value) or _describe_mistake(value) or found
    return found


def encode_or_convert(
    value: Any, encode: Callable[[Any], Any], convert: Callable[[Any], Any], warn: Callable[[Exception], None]
) -> Any:
    """Encodes a result, output or the value of a step, and falls back to `convert` if `encode` refuses it.

    The work is already done, so a converted value is better than a lost one. `convert` is `encode` without
    `strict_values`.
    """
    try:
        return encode(value)
    except (TypeError, UnicodeError) as error:
        # Unfinished work is never converted. Nor is an iterator, because `encode` may have consumed it, and
        # it would now be stored as an empty list.
        if find_unfinished(value) or any(isinstance(it, Iterator) and not isinstance(it, list) for it in _walk(value)):
            raise
        with contextlib.suppress(TypeError, ValueError):
            text, surrogates = re.subn(r"[\ud800-\udfff]", "\ufffd", json.dumps(value, ensure_ascii=False))
            value = json.loads(text) if surrogates else value
        converted = convert(value)
        warn(error)
        return converted


def refuse_unfinished(value: Any, subject: str) -> None:
    """Raises `TypeError` if a value that could not be converted contains unfinished work."""
    if (work := find_unfinished(value)) is not None:
        raise TypeError(f"{subject} is or contains {work}") from None


def _describe_lazy(value: Any) -> str | None:
    name, module = type(value).__name__, type(value).__module__
    if isinstance(value, (map, filter, zip, enumerate)) or module == "itertools":
        return f"a {name} object, which computes its items only when they are read; return a list"
    if isinstance(value, Unreadable) and find_unfinished(value.source):
        return f"an iterator that has not finished: {value.refusal()}"
    return None


def _describe_mistake(value: Any) -> str | None:
    """Describes a value that is probably returned by mistake, such as an exception or a running thread."""
    name, module = type(value).__name__, type(value).__module__
    if isinstance(value, BaseException):
        return f"the exception {name}, so a part of the work has failed; raise it, or return its text"
    if isinstance(value, OutgoingJob):
        return f"a job of {value.kind}, which returning does not enqueue; call enqueue instead of job, or enqueue_many"
    if isinstance(value, Workflow) and not value._has_started:
        return "a workflow that has not been started; call its start"
    if module == "contextlib" and hasattr(value, "args"):
        # A context manager of `contextlib` deletes its attribute `args` when it is entered.
        return "a context manager, whose body never ran; use it in a with statement"
    is_running = (
        (isinstance(value, (threading.Thread, BaseProcess)) and value.is_alive())
        or (isinstance(value, subprocess.Popen) and value.poll() is None)
        or module == "multiprocessing.pool"
    )
    return f"a {name} instead of its result; wait for it first" if is_running else None


def _walk(root: Any) -> Iterator[Any]:
    pending = collections.deque([root])
    for _ in range(_VALUES_MAX):
        if not pending:
            break
        yield (value := pending.popleft())
        pending.extend(itertools.islice(_parts(value), _VALUES_MAX - len(pending)))


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return itertools.chain(value.keys(), value.values())
    if isinstance(value, (list, tuple, set, frozenset, collections.deque, ValuesView, ItemsView, KeysView)):
        return value
    if is_validating(value):
        # pydantic has no other way to tell whether it has wrapped a generator or a plain list.
        return [it for it in gc.get_referents(value) if isinstance(it, Iterator)]
    if dataclasses.is_dataclass(value):
        return (getattr(value, field.name, None) for field in dataclasses.fields(value))
    return vars(value).values() if isinstance(value, BaseModel) else ()
