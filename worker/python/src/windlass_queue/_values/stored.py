"""Chooses the type of a step's value, and checks the names and functions of steps."""

from __future__ import annotations

import contextlib
import enum
import functools
import hashlib
import inspect
import re
import typing
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, Literal

import pydantic

from .._core import PAYLOAD_BYTES_MAX, encode_json, has_event_loop
from .codec import Codec
from .signatures import signature_of

#: The server's limit for the name of a step or signal.
NAME_BYTES_MAX = 128
#: The server's limit for the name of a series.
_SERIES_BYTES_MAX = 100
#: The number of types whose codecs are kept. Building one takes about as long as saving a step.
_CODECS_MAX = 512

#: Evaluating the annotation for each call would take a tenth of the time of a step.
_return_types: weakref.WeakKeyDictionary[Callable[..., Any], Any] = weakref.WeakKeyDictionary()


class TimedOut(enum.Enum):
    """The type of `TIMED_OUT`."""

    TIMED_OUT = "timed out"

    def __bool__(self) -> Literal[False]:
        return False


#: The result of `wait_for` if no signal has come in time. It is false in a condition.
TIMED_OUT: Final = TimedOut.TIMED_OUT


def check_name(name: object) -> None:
    if not isinstance(name, str):
        raise TypeError(
            f'the first argument must be a name, as in step("charge", charge, order), not {type(name).__name__}'
        )
    if not 1 <= len(name.encode()) <= NAME_BYTES_MAX or name in (".", "..") or re.search("[\0-\x1f\x7f-\x9f]", name):
        raise ValueError(
            f"the name {name!r} must have 1 to {NAME_BYTES_MAX} bytes, no control characters, and not be . or .."
        )


def fitting_name(name: str) -> str:
    """Shortens a name that the library has composed, and keeps it distinct."""
    if len(data := name.encode()) <= NAME_BYTES_MAX:
        return name
    end = f"@{hashlib.sha256(data).hexdigest()[:32]}"
    return data[: NAME_BYTES_MAX - len(end)].decode(errors="ignore") + end


def check_series_name(name: str) -> None:
    check_name(name)
    if len(name.encode()) > _SERIES_BYTES_MAX:
        raise ValueError(f"the name of the series {name!r} must have at most {_SERIES_BYTES_MAX} bytes")


def check_function(function: object, example: str) -> None:
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        advice = f"pass the function without calling it, as in {example}"
        raise TypeError(f"expected a function, not {type(function).__name__}; {advice}")

    refuse_async(function, "a" + example.partition("(")[0])


def refuse_async(value: Any, async_method: str) -> Any:
    """Returns a function or its result, unless it is async and no event loop runs."""
    if (inspect.iscoroutinefunction(value) or inspect.iscoroutine(value)) and not has_event_loop():
        if inspect.iscoroutine(value):
            value.close()
        raise TypeError(
            f"the function is async or returned a coroutine; use `await job.{async_method}(...)` in an async def"
        )
    return value


def decode(name: str, codec: Codec, plain: Any) -> Any:
    try:
        return codec.decode(plain)
    except TypeError as error:
        raise TypeError(f"what the job has stored as {name!r} does not fit the handler's type: {error}") from None


def encode(codec: Codec, value: object) -> Any:
    """Returns a value as plain JSON values. Raises `TypeError` or `ValueError`."""
    plain = codec.encode(value)
    if len(data := encode_json(plain)) > PAYLOAD_BYTES_MAX:
        advice = "store large data elsewhere and use a reference"
        raise ValueError(f"the value has {len(data)} bytes, but at most {PAYLOAD_BYTES_MAX} are allowed; {advice}")
    return plain


@functools.lru_cache(_CODECS_MAX)
def _cached_codec(annotation: Any, _spelling: str, subject: str, strict: bool, for_others: bool) -> Codec:
    return Codec(annotation, subject, strict=strict, for_others=for_others)


def codec_of(annotation: Any, strict: bool = False, subject: str = "value") -> Codec:
    try:
        hash(annotation)
    except TypeError:
        return Codec(annotation, subject, strict=strict)
    # `str | bytes` equals `bytes | str`, but the order decides which type arrives.
    return _cached_codec(annotation, repr(annotation), subject, strict, False)


def codec_for(value: Any, strict: bool, subject: str = "value") -> Codec:
    """Returns the codec of a message, signal or saved value, whose receiver probably annotates it with its class."""
    own_class: Any = type(value)
    if isinstance(value, pydantic.BaseModel) or (strict and value is not None):
        with contextlib.suppress(TypeError):  # The codec of plain JSON refuses an unknown class too, or converts it.
            return _cached_codec(own_class, "", subject, strict, True)
    return _cached_codec(Any, "", subject, strict, True)


def unwrap(function: Callable[..., Any]) -> Callable[..., Any]:
    """Returns the function behind partial applications, decorators and `@jobs.job`."""
    inner: Callable[..., Any] = inspect.unwrap(function)
    return unwrap(inner.func) if isinstance(inner, functools.partial) else inner


def result_codec(function: Callable[..., Any], strict: bool = False) -> Codec:
    """Returns the codec of the function's return annotation, or that of plain JSON if it has no usable one."""
    function = unwrap(function)
    try:
        annotation = return_type(function)
    except Exception:  # noqa: BLE001  The annotations of other libraries can raise anything.
        # The caller expects a type that cannot be restored, so only a value that needs no conversion may pass.
        return Codec(Any, "value, whose return annotation cannot be evaluated", strict=True)
    try:
        return codec_of(annotation, strict)
    except (TypeError, NameError):
        return codec_of(Any, strict)


def return_type(function: Callable[..., Any]) -> Any:
    if inspect.isclass(function):
        return function
    if not inspect.isfunction(function):
        return _evaluate_return_type(function)
    if function not in _return_types:
        _return_types[function] = _evaluate_return_type(function)
    return _return_types[function]


def _evaluate_return_type(function: Callable[..., Any]) -> Any:
    def only_result() -> None: ...

    if not inspect.isroutine(function):
        function = unwrap(type(function).__call__)
    if not hasattr(function, "__globals__"):
        return Any  # Functions in C have no annotations.
    if (annotation := signature_of(function).return_annotation) is inspect.Signature.empty:
        return Any
    # The parameters may have types that exist only under TYPE_CHECKING.
    only_result.__annotations__ = {"return": annotation}
    hint = typing.get_type_hints(only_result, function.__globals__, include_extras=True)["return"]
    return typing.get_args(hint)[-1] if typing.get_origin(hint) in (Awaitable, Coroutine) else hint
