"""Stores values together with their types, so that they come back as they were without an annotation.

Each part that is not plain JSON becomes `{"windlass_typed": [TYPE, VALUE]}`.
"""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import enum
import functools
import pathlib
import uuid
from typing import Any

import pydantic

from .._core import warn_once
from .._values import codec_of

TYPED = "windlass_typed"
#: A value is stored as the first of these types that it is an instance of.
_TIMES = (datetime.datetime, datetime.date, datetime.time, datetime.timedelta)
SCALARS = (*_TIMES, decimal.Decimal, uuid.UUID, pathlib.Path)
_CONTAINERS = (tuple, set, frozenset, collections.deque, collections.OrderedDict, collections.Counter, dict)
_KNOWN: dict[str, Any] = {it.__name__: it for it in (*SCALARS, bytes, *_CONTAINERS)}


def class_name(of: type) -> str:
    return f"{of.__module__}:{of.__qualname__}"


def find_class(name: str, base: type) -> Any:
    """Returns the newest loaded subclass with this name, or `None`. Stored data must not cause an import."""
    classes = [base]
    for parent in classes:
        classes += type.__subclasses__(parent)
    return next((it for it in reversed(classes) if class_name(it) == name), None)


def pack(value: Any, is_strict: bool) -> Any:
    """Tags the parts of a value. A part of an unknown type stays as it is, for the codec to refuse or convert."""
    if value is None or (of := type(value)) in (str, int, float, bool):
        return value
    if isinstance(value, list):
        # A list of models names their class only once.
        if len({*map(type, value)}) == 1 and _is_record(of := value[0].__class__) and not hasattr(value[0], "root"):
            with contextlib.suppress(TypeError):
                return {TYPED: [class_name(of), codec_of(list[of], is_strict).encode(value)]}  # type: ignore[valid-type]
        return [pack(it, is_strict) for it in value]
    name = class_name(of) if _is_named(of) else next((n for n, it in _KNOWN.items() if isinstance(value, it)), None)
    if name is None:
        return value
    if (of := _KNOWN.get(name, of)) not in _CONTAINERS and not issubclass(of, tuple):
        try:
            return {TYPED: [name, codec_of(of, is_strict).encode(value)]}
        except TypeError:
            if is_strict:
                raise
            return value
    if not isinstance(value, dict):
        return {TYPED: [name, [pack(it, is_strict) for it in value]]}
    if type(value) is not dict and dict(value.items()) != value:
        return value  # A form with several values for one key.
    if of is dict and all(type(key) is str and key != TYPED for key in value):
        return {key: pack(it, is_strict) for key, it in value.items()}
    return {TYPED: [name, [[pack(key, is_strict), pack(it, is_strict)] for key, it in value.items()]]}


def unpack(plain: Any, *, restores: bool = True) -> Any:
    """Reverses `pack`. Without `restores`, it only removes the tags, so that a codec can read the value."""

    @functools.cache
    def find(name: str) -> Any:
        found = _KNOWN.get(name) or find_class(name, pydantic.BaseModel) or find_class(name, object)
        if found and (name in _KNOWN or _is_named(found)):
            return found
        # The step's function may have imported the class itself, and many handlers ignore the value.
        warn_once(name, "%s is not loaded, so a saved value of that class is plain JSON; import it in the handler")
        return None

    def read(part: Any) -> Any:
        match part:
            case {"windlass_typed": [str(name), value]}:
                of = find(name) if restores or _KNOWN.get(name) in _CONTAINERS else None
                if of is None:
                    return read(value)
                if of in _CONTAINERS:
                    if issubclass(of, dict):
                        return of({read(key): read(it) for key, it in value})
                    return (of if restores or of is tuple else list)(read(value))
                if issubclass(of, tuple):
                    return tuple.__new__(of, read(value))
                is_list = isinstance(value, list) and _is_record(of) and not issubclass(of, pydantic.RootModel)
                return codec_of(list[of] if is_list else of).decode(value)  # type: ignore[valid-type]
            case dict():
                return {key: read(it) for key, it in part.items()}
        return [read(it) for it in part] if isinstance(part, list) else part

    return read(plain)


def _is_record(of: type) -> bool:
    return issubclass(of, pydantic.BaseModel) or dataclasses.is_dataclass(of)


def _is_named(of: type) -> bool:
    """Whether a class is stored by its name. Stored data must not create instances of any other."""
    is_named_tuple = issubclass(of, tuple) and hasattr(of, "_make")
    is_address = of.__module__ in ("ipaddress", "pydantic.networks")
    return _is_record(of) or issubclass(of, enum.Enum) or is_named_tuple or is_address
