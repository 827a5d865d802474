"""Replaces iterators with lists, because a value must be read several times to be validated, sent and compared."""

from __future__ import annotations

import collections
import copy
import dataclasses
import types
import typing
import weakref
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import pydantic
from pydantic_core import core_schema

from .comparison import class_of, is_iterator

#: How deep a value is searched for iterators. Each level takes up to three frames of the stack.
_DEPTH_MAX = 100
#: The containers besides `list` and `dict` that are safe to copy. Other subclasses may be immutable.
_COPIED = (set, bytearray, collections.deque, collections.defaultdict, collections.OrderedDict, collections.Counter)

#: The generators from which this module has taken items or an error.
_used: weakref.WeakSet[Any] = weakref.WeakSet()


class _Items(list[Any]):
    """An iterator's items. pydantic needs `__next__` to apply the serialiser of `Iterable[T]`."""

    _position = 0

    def __next__(self) -> Any:
        if self._position >= len(self):
            self._position = 0  # The value may be sent again.
            raise StopIteration
        self._position += 1
        return self[self._position - 1]


class Unreadable:
    """Replaces an iterator that has failed, so that a second try does not send only its remaining items."""

    def __init__(self, source: Iterator[Any], error: Exception) -> None:
        self.source, self.error = source, error

    def __iter__(self) -> Unreadable:
        return self

    def __next__(self) -> Any:
        raise self.refusal() from self.error

    def refusal(self) -> ValueError:
        # The text of pydantic's error quotes the item.
        text = self.error.errors()[0]["type"] if isinstance(self.error, pydantic.ValidationError) else self.error
        cause = f"{type(self.error).__name__}: {text}"
        return ValueError(f"reading the {type(self.source).__name__} failed with {cause}")

    def has_invalid_item(self) -> bool:
        return isinstance(self.error, pydantic.ValidationError) and self.error.title == "ValidatorIterator"


def is_validating(value: object) -> bool:
    """Whether this is pydantic's wrapper around the value of an `Iterable` field. Its class is not exported."""
    return type(value).__name__ == "ValidatorIterator"


def read_iterators(value: Any, *, refuses_used: bool = False) -> Any:
    """Returns the value with a list in place of each iterator.

    Models and dataclasses get the list in place, or they would be empty when they are sent again.
    """
    value, failure = try_read_iterators(value, refuses_used=refuses_used)
    if failure is not None:
        raise failure.refusal() from failure.error
    return value


def try_read_iterators(value: Any, *, refuses_used: bool = False) -> tuple[Any, Unreadable | None]:
    """Like `read_iterators`, but returns the first failure, which also replaces its iterator in the value."""
    reader = _Reader(refuses_used)
    return reader.read(value, ()), reader.failure


class _Reader:
    def __init__(self, refuses_used: bool) -> None:
        self.failure: Unreadable | None = None
        self._refuses_used = refuses_used
        #: An iterator may occur twice. It is kept, so that no other object gets its id.
        self._known: dict[int, tuple[object, _Items | Unreadable]] = {}
        self._replacements = 0
        self._has_cycle = False

    def read(self, value: Any, outer: tuple[int, ...], copies: bool = False) -> Any:
        """Items are read with `copies`, because a generator may yield the same object again with other contents."""
        cls = type(value)
        if value is None or cls in (str, int, float, bool, _Items) or len(outer) == _DEPTH_MAX:
            return value
        # A value with a cycle has no JSON form, and could take exponential time.
        self._has_cycle |= id(value) in outer
        if self._has_cycle or self.failure:
            return value
        outer = (*outer, id(value))
        if cls is dict:
            return {key: self.read(item, outer, copies) for key, item in value.items()}
        if cls in (list, tuple):
            return cls([self.read(item, outer, copies) for item in value])
        if class_of(value):
            return self._read_object(value, outer, copies)
        if isinstance(value, (dict, list, tuple, collections.deque)):
            before, items = self._replacements, value.items() if isinstance(value, dict) else enumerate(value)
            changed = {key: new for key, item in items if (new := self.read(item, outer, copies)) is not item}
            is_copied = self._replacements > before or (copies and (cls in _COPIED or hasattr(cls, "_fields")))
            return _with_items(value, changed) if is_copied else value
        if cls is Unreadable:
            self.failure = value
        elif is_iterator(value):
            self._replacements += 1
            if id(value) not in self._known:
                self._known[id(value)] = value, self._items_of(value, outer)
            return self._known[id(value)][1]
        return copy.copy(value) if copies and cls in _COPIED else value

    def _read_object(self, value: Any, outer: tuple[int, ...], copies: bool) -> Any:
        result = copy.copy(value) if copies else value
        for name, item in _fields_of(value):
            before, new = self._replacements, self.read(item, outer, copies)
            if self._replacements > before:
                object.__setattr__(value, name, new)
            if copies and new is not item:
                object.__setattr__(result, name, new)
        return result

    def _items_of(self, iterator: Any, outer: tuple[int, ...]) -> _Items | Unreadable:
        items, is_generator = _Items(), isinstance(iterator, types.GeneratorType)
        was_used = iterator in _used if is_generator else is_validating(iterator) and iterator.index > 0
        try:
            for item in iterator:
                items.append(self.read(item, outer, copies=True))
                if self.failure:
                    break
            if self._refuses_used and was_used and (is_generator or not items):
                raise ValueError("its items have already been read; pass a list, and annotate a field as a list")
        except Exception as error:  # noqa: BLE001  A generator can raise anything.
            self.failure = Unreadable(iterator, error)
        if is_generator and (items or self.failure):
            _used.add(iterator)
        return self.failure or items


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
