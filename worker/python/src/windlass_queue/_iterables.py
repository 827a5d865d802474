"""Replaces iterators with lists, because a value must be read several times to be validated, sent and compared."""

from __future__ import annotations

import collections
import copy
import dataclasses
import types
import typing
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import pydantic
from pydantic_core import core_schema

from ._comparison import class_of, is_iterator

#: How deep a value is searched for iterators. Each level takes up to three frames of the stack.
_DEPTH_MAX = 100


class _Items(list[Any]):
    """An iterator's items. pydantic needs `__next__` to apply the serialiser of `Iterable[T]`."""

    _position = 0

    def __next__(self) -> Any:
        if self._position >= len(self):
            self._position = 0  # The value may be sent again.
            raise StopIteration
        self._position += 1
        return self[self._position - 1]


def read_iterators(value: Any) -> Any:
    """Returns the value with a list in place of each iterator.

    Models and dataclasses get the list in place, or they would be empty when they are sent again.
    """
    return _Reader().read(value, ())


class _Reader:
    def __init__(self) -> None:
        #: An iterator may occur twice. It is kept, so that no other object gets its id.
        self._known: dict[int, tuple[object, _Items]] = {}
        self._replacements = 0
        self._has_cycle = False

    def read(self, value: Any, outer: tuple[int, ...]) -> Any:
        cls = type(value)
        if value is None or cls in (str, int, float, bool, _Items) or len(outer) == _DEPTH_MAX:
            return value
        # A value with a cycle has no JSON form, and could take exponential time.
        self._has_cycle |= id(value) in outer
        if self._has_cycle:
            return value
        outer = (*outer, id(value))
        if cls is dict:
            return {key: self.read(item, outer) for key, item in value.items()}
        if cls in (list, tuple):
            return cls([self.read(item, outer) for item in value])
        if class_of(value):
            for name, item in self._changed(_fields_of(value), outer).items():
                object.__setattr__(value, name, item)
        elif isinstance(value, (dict, list, tuple, collections.deque)):
            changed = self._changed(value.items() if isinstance(value, dict) else enumerate(value), outer)
            return _with_items(value, changed) if changed else value
        elif is_iterator(value):
            return self._items_of(value, outer)
        return value

    def _changed(self, items: Iterable[tuple[Any, Any]], outer: tuple[int, ...]) -> dict[Any, Any]:
        changed = {}
        for key, item in items:
            before, new = self._replacements, self.read(item, outer)
            if self._replacements > before:
                changed[key] = new
        return changed

    def _items_of(self, iterator: Iterator[Any], outer: tuple[int, ...]) -> _Items:
        self._replacements += 1
        if id(iterator) not in self._known:
            try:
                # A generator may yield the same object with other contents.
                read = (self.read(item, outer) for item in iterator)
                self._known[id(iterator)] = iterator, _Items(copy.copy(it) if class_of(it) else it for it in read)
            except Exception as error:
                cause = f"{type(error).__name__}: {error}"
                raise ValueError(f"reading the {type(iterator).__name__} failed with {cause}") from error
        return self._known[id(iterator)][1]


def _fields_of(value: Any) -> list[tuple[str, Any]]:
    if not isinstance(value, pydantic.BaseModel):
        return [(it.name, getattr(value, it.name, None)) for it in dataclasses.fields(value)]
    # An excluded field is not sent, and may be endless.
    fields = [(name, value.__dict__.get(name)) for name, it in type(value).model_fields.items() if not it.exclude]
    return [*fields, ("__pydantic_extra__", getattr(value, "__pydantic_extra__", None))]


def _with_items(container: Any, changed: dict[Any, Any]) -> Any:
    if isinstance(container, tuple):
        return tuple.__new__(type(container), [changed.get(index, it) for index, it in enumerate(container)])
    container = copy.copy(container)
    for key, item in changed.items():
        container[key] = item
    return container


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
