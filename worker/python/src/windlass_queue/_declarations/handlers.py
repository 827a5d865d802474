"""Registers handlers, and finds the handler of a job."""

import dataclasses
import inspect
import itertools
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import cached_property
from typing import Any, NamedTuple

from .._core import RunningJob, Unset, log
from .._values import Arguments, codec_of

Around = Callable[[], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]


class Many(NamedTuple):
    """The limits of one call of a handler for many jobs. `max_wait` is in seconds."""

    max_jobs: int
    max_wait: float


@dataclasses.dataclass(eq=False, kw_only=True)
class Handler:
    """A function that runs jobs, with the conversions of its payload and result."""

    #: The kind and its aliases. For a subscriber they are topic patterns.
    kinds: tuple[str, ...]
    queue: str
    function: Callable[..., Any]
    #: Converts a payload to positional and keyword arguments. With `many`, the first argument is the job's item.
    decode_arguments: Callable[[Any], Arguments]
    #: Converts a result to plain JSON values, and returns the defaults that they lack.
    encode_result: Callable[[Any], tuple[Any, Unset]]
    #: Like `encode_result`, without `strict_values`.
    convert_result: Callable[[Any], tuple[Any, Unset]] | None = None
    #: Whether callers expect a result, so that the job must not succeed without it.
    declares_result: Callable[[], bool] = bool
    #: Gets the reported `Outcome` in a thread of its own, unless its fate is the job's `signalled_fate`.
    on_report: Callable[[RunningJob, Any], None] | None = None
    #: Called when a worker starts. It raises if the handler cannot work.
    check: Callable[[], object] | None = None
    many: Many | None = None
    #: A subscriber gets only the jobs of its own queue, so that several queues can subscribe to one topic.
    is_subscriber: bool = False
    #: Whether each call needs a process of its own.
    isolate: bool = False

    @cached_property
    def is_async(self) -> bool:
        return inspect.iscoroutinefunction(self.function)

    @property
    def name(self) -> str:
        function = self.function
        return f"{function.__module__}.{getattr(function, '__qualname__', type(function).__name__)}"


def hook_handler(
    kinds: Iterable[str],
    queue: str,
    function: Callable[..., Any],
    decode: Callable[[Any], Arguments],
    check: Callable[[], object] | None,
) -> Handler:
    """Returns the handler of the failure hooks of these kinds."""

    def decode_arguments(payload: Any) -> Arguments:
        try:
            return decode(payload)
        except TypeError as error:
            advice = "to run for such a payload too, the hook must omit these parameters and read current_job().payload"
            raise TypeError(f"{error}; {advice}") from None

    return Handler(
        kinds=tuple(map(hook_kind, kinds)),
        queue=queue,
        function=function,
        decode_arguments=decode_arguments,
        encode_result=lambda result: codec_of(Any).encode_with_unset(result),
        check=check,
    )


def hook_kind(kind: str) -> str:
    return f"{kind}.failed"


class Registry:
    """The handlers of one `Windlass`."""

    def __init__(self, handlers: Iterable[Handler] = ()) -> None:
        #: The key is the queue of a subscriber, or else `None`, and the kind.
        self._handlers: dict[tuple[str | None, str], Handler] = {}

        for handler in handlers:
            self.add(handler)

    def add(self, handler: Handler) -> None:
        """Raises `ValueError` if another function has one of the handler's kinds."""
        keys = [(handler.queue if handler.is_subscriber else None, kind) for kind in handler.kinds]
        for key in keys:
            if (other := self._handlers.get(key)) is not None:
                advice = "give one of them another queue" if handler.is_subscriber else "give one of them kind=..."
                raise ValueError(f"{other.name} and {handler.name} both handle {key[1]!r}; {advice}")
        if handler.is_subscriber:
            self._warn_of_overlap(handler)
        self._handlers.update(dict.fromkeys(keys, handler))

    def _warn_of_overlap(self, new: Handler) -> None:
        for other in (it for it in self.all() if it.is_subscriber and it.queue == new.queue):
            pairs = itertools.product(other.kinds, new.kinds)
            if pair := next((it for it in pairs if topics_overlap(*it)), None):
                text = (
                    "%s (%r) and %s (%r) can match the same message in the queue %s, but only one of them gets it; %s"
                )
                advice = "to call both, give one of them another queue"
                log.warning(text, other.name, pair[0], new.name, pair[1], new.queue, advice)

    def all(self) -> list[Handler]:
        return list(dict.fromkeys(self._handlers.values()))

    def find(self, queue: str, kind: str) -> Handler | None:
        """An exact name takes precedence, then the longest pattern."""
        exact = self._handlers.get((queue, kind)) or self._handlers.get((None, kind))
        if exact is not None:
            return exact
        patterns = [pattern for owner, pattern in self._handlers if owner == queue and topic_matches(pattern, kind)]
        return self._handlers[queue, max(patterns, key=lambda it: (len(it.encode()), it))] if patterns else None


def topic_matches(pattern: str, topic: str) -> bool:
    """In a pattern, `*` matches one word and `#` matches any number of words."""
    words = topic.split(".") if topic else []
    # The numbers of words that the pattern can have matched so far.
    matched = {0}
    for part in pattern.split("."):
        if part == "#":
            matched = set(range(min(matched, default=len(words) + 1), len(words) + 1))
        else:
            matched = {count + 1 for count in matched if count < len(words) and part in ("*", words[count])}
    return len(words) in matched


def topics_overlap(first: str, second: str) -> bool:
    """Whether some topic matches both patterns."""
    left, right = first.split("."), second.split(".")
    # The numbers of parts of the two patterns that can have matched the same words.
    reached = {(0, 0)}
    for i, j in itertools.product(range(len(left) + 1), range(len(right) + 1)):
        if (i, j) not in reached:
            continue
        parts = left[i : i + 1] + right[j : j + 1]
        if "#" in parts:
            # The `#` ends here, or it matches the other pattern's part.
            reached |= {(i + 1, j), (i, j + 1)}
        elif len(parts) == 2 and ("*" in parts or parts[0] == parts[1]):
            reached.add((i + 1, j + 1))
    return (len(left), len(right)) in reached


def runs_alone(attempt: int, max_attempts: int) -> bool:
    """Whether a job of a handler for many jobs gets a call of its own.

    The jobs of a failed call are retried at the same time, so one bad job would otherwise make all of them dead.
    """
    return attempt > 1 and attempt >= max_attempts
