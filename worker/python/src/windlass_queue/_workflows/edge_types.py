"""Finds out from two annotations that a workflow would pass a changed result to the next job.

The server passes the result on, so the checks of `enqueue` never see it. This module reports only certain changes. It
accepts a parameter that asks for a conversion, such as `str` for a `UUID`, and runs no validator of the application.
"""

import collections
import dataclasses
import enum
import functools
import types
import typing
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pydantic
from pydantic.fields import FieldInfo
from typing_extensions import is_typeddict

from .._core import OutgoingJob, warn_once
from .._values import Codec, Signature

#: A value of each type that JSON carries as a string.
_SAMPLES: dict[Any, object] = {
    str: "text",
    bytes: b"bytes",
    Decimal: Decimal("19.90"),
    uuid.UUID: uuid.UUID("12345678-90ab-4def-8234-567890abcdef"),
    datetime: datetime.fromisoformat("2030-01-02T03:04:05+00:00"),
    date: date(2030, 1, 2),
    time: time(3, 4, 5),
    timedelta: timedelta(minutes=1),
}
_NOT_LISTS = (tuple, set, frozenset, collections.deque)
#: How deep annotations are compared. They may contain themselves.
_DEPTH_MAX = 6


def check_edge(
    sender: OutgoingJob[Any] | None, receiver: str, name: str, parameter: Any, *, strict: bool, restores: bool = True
) -> None:
    """Raises `TypeError` with `strict`, and otherwise warns once, if the parameter would get a changed result.

    `parameter` is the annotation. `restores` is false for a receiver that gets plain JSON values in spite of it.
    """
    # Only the job of a job type decodes its result. A parameter such as `_result` is not used.
    signature = getattr(sender and sender.decode_result, "__self__", None)
    if sender is None or not isinstance(signature, Signature) or name.startswith("_"):
        return
    try:
        change = next(_changes(signature._result_type(), parameter, restores, 0), None)
    except (TypeError, NameError):
        return  # An annotation cannot be evaluated yet.
    if change is None:
        return
    subject = f"the result of {sender.kind} would reach the parameter {name!r} of {receiver} changed"
    advice = "annotate the parameter with the type of the result"
    problem = f"{subject}: {change}; {advice if restores else 'return plain JSON values to a Django task'}"
    if strict:
        raise TypeError(problem)
    warn_once(problem, "%s")


def _changes(result: Any, parameter: Any, restores: bool, depth: int) -> Iterator[str]:
    targets = [it for it in _alternatives(parameter) if it is not type(None)]
    if depth > _DEPTH_MAX or _Unknown in targets:
        return
    sources = _alternatives(result)
    # A value that its own union would read as another type is refused when the result is saved.
    is_ambiguous = sum(_class_of(it) in tuple(_SAMPLES) for it in sources) > 1
    for source in sources:
        if not isinstance(cls := _class_of(source), type) or cls in (Any, _Unknown):
            continue
        fitting = [it for it in targets if it in (Any, object) or _is_subclass(cls, _class_of(it))]
        is_untyped = any(it in (Any, object) for it in targets)
        if is_untyped and len(targets) > 1:
            continue
        if is_untyped or not restores:
            if fitting and (form := _json_form(cls, targets)):
                yield f"a value of the type {cls.__name__} would arrive as {form}"
        elif cls in _SAMPLES:
            yield from () if is_ambiguous else _string_changes(cls, tuple(targets))
        elif len(targets) == len(fitting) == 1 and (lost := _lost_fields(cls, _class_of(fitting[0]))):
            yield f"{cls.__name__} would arrive as {_class_of(fitting[0]).__name__}, without {', '.join(lost)}"
        if len(fitting) == len(targets) == 1:
            if key := _changed_key(source, fitting[0] if restores else Any):
                yield f"keys of the type {key.__name__} would arrive as strings"
            for pair in _item_pairs(source, fitting[0]):
                yield from _changes(*pair, restores, depth + 1)


class _Unknown:
    """Stands for an annotation with a validator, a serialiser or another note whose effect is unknown."""


def _alternatives(annotation: Any, depth: int = 0) -> list[Any]:
    """Returns the members of a union, without aliases and constraints."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if depth > _DEPTH_MAX:
        return [_Unknown]
    if origin is typing.Annotated:
        if not all(isinstance(it, str) or type(it) is FieldInfo for it in arguments[1:]):
            return [_Unknown]
        inner = arguments[:1]
    elif origin in (typing.Union, types.UnionType):
        inner = arguments
    elif origin is None and type(annotation).__name__ == "TypeAliasType":
        inner = (annotation.__value__,)
    elif isinstance(annotation, typing.NewType):
        inner = (annotation.__supertype__,)
    else:
        return [annotation]
    return [found for it in inner for found in _alternatives(it, depth + 1)]


def _class_of(annotation: Any) -> Any:
    return typing.get_origin(annotation) or annotation


def _is_subclass(cls: type, base: Any) -> bool:
    try:
        return issubclass(cls, base)
    except TypeError:  # The base is a `TypedDict`, a protocol or no class.
        return False


def _json_form(cls: type, targets: list[Any]) -> str | None:
    """Describes a value of this class as plain JSON, unless it stays equal or the parameter also takes that form."""
    if issubclass(cls, (str, int, float, pydantic.RootModel)):
        return None
    if cls in _SAMPLES or issubclass(cls, Path):
        return None if str in targets else "a string"
    if issubclass(cls, enum.Enum):
        return None if len(targets) > 1 else "its plain value"
    if issubclass(cls, _NOT_LISTS):
        return None if any(_is_subclass(list, _class_of(it)) and it is not object for it in targets) else "a list"
    return "a dict" if _fields_of(cls) and len(targets) == 1 else None


@functools.lru_cache(256)
def _arrival(cls: type, targets: tuple[Any, ...]) -> type | None:
    try:
        plain = Codec(cls, "result").encode(_SAMPLES[cls])
        # `Union` would return a cached union with another order, and the order decides which type arrives.
        return type(Codec(functools.reduce(lambda union, it: union | it, targets), "result").decode(plain))
    except TypeError:
        return None  # The worker reports a value that does not fit.


def _string_changes(cls: type, targets: tuple[Any, ...]) -> Iterator[str]:
    if not targets or not all(isinstance(it, type) and (it in _SAMPLES or it in (int, float, bool)) for it in targets):
        return
    arrived = _arrival(cls, targets)
    if {cls, arrived} == {str, bytes}:
        yield "bytes would arrive as Base64 text" if cls is bytes else "a string would be read as Base64"
    elif arrived not in (None, cls) and cls in targets:
        yield f"a value of the type {cls.__name__} would arrive as {arrived.__name__}"


def _fields_of(cls: Any) -> list[str]:
    if _is_subclass(cls, pydantic.BaseModel):
        return list(getattr(cls, "model_fields", ()))
    return [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []


def _lost_fields(cls: type, base: Any) -> list[str]:
    """A base class with a validator or a schema of its own may choose the subclass."""
    config = getattr(base, "model_config", None) or getattr(base, "__pydantic_config__", {})
    validators = getattr(getattr(base, "__pydantic_decorators__", None), "model_validators", {}).values()
    has_schema = any(
        "__get_pydantic_core_schema__" in vars(it)
        for it in getattr(base, "__mro__", ())
        if it is not pydantic.BaseModel
    )
    if config.get("extra") == "allow" or has_schema or any(it.info.mode != "after" for it in validators):
        return []
    kept = _fields_of(base)
    return [name for name in _fields_of(cls) if name not in kept] if kept else []


def _changed_key(source: Any, target: Any) -> type | None:
    """Returns the type of a mapping's keys if they are not strings, and the parameter does not restore them."""
    items, others = typing.get_args(source), typing.get_args(target)
    if not _is_subclass(_class_of(source), Mapping) or len(items) != 2 or others[:1] not in ((), (Any,), (object,)):
        return None
    key: type = items[0]
    return key if key in (int, float, *_SAMPLES) and key is not str else None


def _item_pairs(source: Any, target: Any) -> list[tuple[Any, Any]]:
    """Pairs the annotations of the items of a collection with those of the parameter's items."""
    cls, items, others = _class_of(source), typing.get_args(source), typing.get_args(target)
    if is_typeddict(source):
        hints = typing.get_type_hints(source, include_extras=True)
        return [(hint, Any) for hint in hints.values()] if target in (Any, object) else []
    if _is_subclass(cls, Mapping):
        is_mapping = not others or _is_subclass(_class_of(target), Mapping)
        return [(items[1], others[1] if len(others) == 2 else Any)] if is_mapping and len(items) == 2 else []
    if cls not in (list, Sequence, Iterable, *_NOT_LISTS):
        return []
    items, others = (tuple(it for it in listed if it is not ...) for listed in (items, others))
    if len(others) > 1:
        return list(zip(items, others, strict=False))
    return [(item, others[0] if others else Any) for item in items]
