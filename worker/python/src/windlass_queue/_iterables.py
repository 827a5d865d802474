"""Replaces iterators with lists, because a value must be read several times to be validated, sent and compared."""

from __future__ import annotations

import io
import types
import typing
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import pydantic
from pydantic_core import core_schema

from ._comparison import class_of

#: How deep a value is searched for iterators. It may contain itself.
_DEPTH_MAX = 8


def read_iterators(value: Any, outer: tuple[int, ...] = ()) -> Any:
    """Returns the value with a list in place of each iterator, also inside dicts, lists and tuples."""
    cls = type(value)
    if cls in (str, int, float) or len(outer) == _DEPTH_MAX or id(value) in outer:
        return value
    outer = (*outer, id(value))
    if cls is dict:
        return {key: read_iterators(item, outer) for key, item in value.items()}
    if cls in (list, tuple):
        return cls([read_iterators(item, outer) for item in value])
    if not isinstance(value, Iterator) or isinstance(value, io.IOBase):
        return value
    if class_of(value) or hasattr(cls, "__get_pydantic_core_schema__"):
        return value
    try:
        return [read_iterators(item, outer) for item in value]
    except Exception as error:
        raise ValueError(f"reading the {cls.__name__} failed with {type(error).__name__}: {error}") from error


def with_lists(annotation: Any, has_alternative: bool = False) -> Any:
    """Replaces `Iterable[T]` with `list[T]`. For the former, pydantic turns even a list into an iterator."""
    origin: Any = typing.get_origin(annotation)
    given = typing.get_args(annotation)
    is_union = origin in (typing.Union, types.UnionType)
    if is_union:
        has_alternative |= sum(it is not type(None) for it in given) > 1
    args = tuple(with_lists(it, has_alternative) for it in given)
    if annotation is Iterable or origin is Iterable:
        listed: Any = types.GenericAlias(list, args or Any)
        # For `Iterable[str] | str`, a string must stay a string.
        return listed if has_alternative else Annotated[listed, pydantic.GetPydanticSchema(_from_any_iterable)]
    if all(new is old for new, old in zip(args, given, strict=True)):
        return annotation
    return (typing.Union if is_union else origin)[args if len(args) > 1 else args[0]]


def _from_any_iterable(annotation: Any, handler: pydantic.GetCoreSchemaHandler) -> core_schema.CoreSchema:
    """The schema of a list alone would refuse a mapping, a string and bytes."""
    from_python = core_schema.no_info_before_validator_function(
        lambda value: list(value) if isinstance(value, Iterable) else value, handler(annotation)
    )
    return core_schema.json_or_python_schema(handler(annotation), from_python)
