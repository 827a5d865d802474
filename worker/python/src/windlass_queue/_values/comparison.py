"""Compares a value with the one that its receiver would get. Each check raises `ValueError` at a difference."""

import collections
import dataclasses
import enum
import functools
import io
import marshal
import numbers
import operator
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import datetime, time
from decimal import Decimal
from pathlib import PurePath
from typing import Any

import pydantic

from .positions import Position

Path = tuple[object, ...]

SECRETS = (pydantic.SecretStr, pydantic.SecretBytes, pydantic.Secret)
_LISTS = (list, tuple, collections.deque)
_SCALARS = (str, int, float, bool, type(None))
#: The values that pydantic may convert to the annotated type without a loss.
_CONVERTIBLE = (str, int, float, Decimal, dict, set, frozenset, *_LISTS)
#: This version of `marshal` does not write which strings are interned or which objects are shared.
_MARSHAL_VERSION = 2


def shown_key(key: object) -> str:
    """Hides a key that is no index or plain name, such as an email address, because errors are stored and logged."""
    return str(key) if type(key) in (int, str) and re.fullmatch(r"[^\W\d]\w{0,63}|\d{1,4}", str(key)) else "*"


def at(path: Sequence[object], problem: str) -> str:
    return f"{'.'.join(map(shown_key, path))}: {problem}" if path else problem


def fingerprint(value: object) -> bytes | None:
    """Returns bytes that are equal only for equal values of the same built-in types, or `None` for other types.

    Unlike `==` it tells `1` from `True` and calls no code of the application, and it is much faster than a recursion.
    """
    try:
        return marshal.dumps(value, _MARSHAL_VERSION)  # type: ignore[arg-type]
    except ValueError:
        return None


def is_built_in(value: object) -> bool:
    """Whether the value has only built-in types. `fingerprint` never returns for one with two cycles."""
    try:
        return bool(marshal.dumps(value))  # type: ignore[arg-type]
    except ValueError:
        return False


def class_of(value: Any) -> type | None:
    """Returns the class of a model or dataclass, without type arguments."""
    if type(value) is pydantic.BaseModel:
        return pydantic.BaseModel  # It lacks the attributes of its subclasses.
    if isinstance(value, pydantic.BaseModel):
        return value.__pydantic_generic_metadata__["origin"] or type(value)
    return type(value) if dataclasses.is_dataclass(type(value)) else None


def is_iterator(value: object) -> bool:
    """Whether the value is sent as its items, and can be read only once."""
    if not isinstance(value, Iterator) or isinstance(value, (io.IOBase, list)):
        return False
    return not class_of(value) and not hasattr(type(value), "__get_pydantic_core_schema__")


def check_validated(given: Any, valid: Any, position: Position, path: Path = ()) -> None:
    """Accepts the conversions of pydantic and of validators, unless they lose digits, keys or text."""
    if given is valid:
        return
    if isinstance(valid, pydantic.BaseModel) and isinstance(given, Mapping):
        for name in given.keys() & valid.__dict__.keys():
            check_validated(given[name], valid.__dict__[name], position.child(name), (*path, name))
    elif isinstance(given, Mapping) and isinstance(valid, Mapping):
        if len(valid) < len(given) and not position.has_validator:
            raise _lost_key(given, valid, position, path)
        for key in given.keys() & valid.keys():
            check_validated(given[key], valid[key], position.child(key), (*path, key))
    elif isinstance(given, Collection) and isinstance(valid, _LISTS):
        for index, (item, other) in enumerate(zip(given, valid, strict=False)):
            check_validated(item, other, position.child(index), (*path, index))
    elif isinstance(given, Collection) and isinstance(valid, AbstractSet):
        for item in given:
            if isinstance(item, numbers.Integral | Decimal) and item not in valid and float(item) in valid:
                check_validated(item, float(item), position, path)
    elif isinstance(given, str) and isinstance(valid, bytes) and not position.has_validator:
        if given.encode() != valid:
            raise _changed(given, valid, path, "a string would be read as Base64, so pass bytes")
    elif type(valid) in (int, float) and _is_rounded(given, valid):
        raise _changed(given, valid, path, "pass an int or a Decimal, and annotate it as such")


def _is_rounded(given: Any, valid: Any) -> bool:
    """Whether a number has lost digits on its way through a float."""
    if isinstance(given, numbers.Integral):
        given = operator.index(given)  # NumPy would compare its integers as floats.
    elif isinstance(given, Decimal):
        valid = Decimal(repr(valid))
    elif not isinstance(given, numbers.Rational):
        return False
    try:
        return bool(given != valid and float(given) == float(valid))
    except OverflowError:
        return False


class Comparison:
    """Without `strict`, it accepts the conversions that the manual lists."""

    def __init__(self, strict: bool) -> None:
        self._strict = strict

    def check(self, sent: Any, arrived: Any, position: Position, path: Path = ()) -> None:
        if type(sent) is type(arrived) and (plain := fingerprint(sent)) is not None and plain == fingerprint(arrived):
            return
        if isinstance(sent, pydantic.BaseModel):
            _refuse_unloaded(sent, path)
        if isinstance(sent, Mapping) and isinstance(arrived, Mapping):
            self._check_mapping(sent, arrived, position, path)
        elif isinstance(sent, _LISTS) and isinstance(arrived, _LISTS):
            self._check_list(sent, arrived, position, path)
        elif isinstance(sent, (*_LISTS, AbstractSet)) and isinstance(arrived, Iterator) and not self._strict:
            self._check_list(list(sent), list(arrived), position, path)  # A field of a class is an `Iterable`.
        elif position.is_untyped and isinstance(sent, io.IOBase):
            raise ValueError(at(path, "a file would arrive as a list of lines; pass its path or its content"))
        elif position.is_untyped and not self._strict:
            return
        elif is_iterator(sent) and is_iterator(arrived):
            raise ValueError(at(path, "the items of this iterator cannot be checked; annotate it as a list"))
        elif class_of(sent) and class_of(arrived):
            self._check_object(sent, arrived, position, path)
        elif isinstance(sent, AbstractSet) and isinstance(arrived, AbstractSet):
            self._check_set(sent, arrived, position, path)
        elif not self._is_equal(sent, arrived) and (self._strict or not _is_converted(sent, arrived, position)):
            raise _changed(sent, arrived, path, _advice(sent, arrived, position))

    def _check_mapping(
        self, sent: Mapping[Any, Any], arrived: Mapping[Any, Any], position: Position, path: Path
    ) -> None:
        if (self._strict or len(arrived) < len(sent)) and (repeated := _repeated_keys(sent)):
            advice = "pass a dict, with lists as values"
            raise ValueError(at((*path, repeated[0]), f"only one of the values of this key would arrive; {advice}"))
        if len(arrived) < len(sent):
            raise _lost_key(sent, arrived, position, path)
        if len(arrived) > len(sent):
            raise _changed(sent, arrived, path, _advice(sent, arrived, position))
        for (key, item), other_key in zip(sent.items(), arrived, strict=True):
            if key in arrived and (isinstance(key, str) or not self._strict):
                other_key = key
            else:
                self.check(key, other_key, position.keys(), (*path, "key"))
            self.check(item, arrived[other_key], position.child(key), (*path, key))

    def _check_list(self, sent: Sequence[Any], arrived: Sequence[Any], position: Position, path: Path) -> None:
        has_other_fields = not position.is_untyped and getattr(sent, "_fields", 0) != getattr(arrived, "_fields", 0)
        has_other_type = not isinstance(sent, type(arrived))
        is_refused = has_other_type if self._strict else has_other_fields and position.is_union
        if is_refused or len(sent) != len(arrived):
            raise _changed(sent, arrived, path, _advice(sent, arrived, position))
        for index, (item, other) in enumerate(zip(sent, arrived, strict=True)):
            self.check(item, other, position.child(index), (*path, index))

    def _check_set(self, sent: AbstractSet[Any], arrived: AbstractSet[Any], position: Position, path: Path) -> None:
        members, unmatched = position.child(None), [item for item in arrived if item not in sent]
        if len(sent) != len(arrived):
            raise _changed(sent, arrived, path, "two of its members have the same form in JSON")
        for item in (item for item in sent if item not in arrived):
            for index, other in enumerate(unmatched):
                try:
                    self.check(item, other, members)
                except ValueError:
                    continue
                del unmatched[index]
                break
            else:
                raise _changed(sent, arrived, path, _advice(item, None, members))

    def _check_object(self, sent: Any, arrived: Any, position: Position, path: Path) -> None:
        if class_of(sent) is not class_of(arrived):
            advice = "name its class in the annotation, and give each class of a union a Literal field"
            names = [type(it).__name__ for it in (sent, arrived)]
            raise ValueError(at(path, f"a {names[0]} would arrive as a {names[1]}; {advice}"))
        if isinstance(sent, pydantic.RootModel):
            self.check(sent.root, arrived.root, position, path)
        elif isinstance(sent, pydantic.BaseModel):
            self._check_model(sent, arrived, position, path)
        else:
            for field in dataclasses.fields(sent):
                if field.init or field.compare:
                    item, other = (getattr(it, field.name, None) for it in (sent, arrived))
                    self.check(item, other, position.child(field.name), (*path, field.name))
            if self._strict:
                self._check_other_attributes(sent, arrived, position, path)

    def _check_other_attributes(self, sent: Any, arrived: Any, position: Position, path: Path) -> None:
        """Only the fields of a dataclass are sent, so `__post_init__` must restore the rest without its `InitVar`s."""
        fields = {field.name for field in dataclasses.fields(sent)}
        for name, item in getattr(sent, "__dict__", {}).items():
            is_cached = isinstance(getattr(type(sent), name, None), functools.cached_property)
            if name in fields or name.startswith("__") or is_cached:
                continue
            try:
                self.check(item, getattr(arrived, name), position.child(name))
            except (ValueError, AttributeError):
                raise ValueError(
                    at((*path, name), "the attribute is not a field, so its value would be lost")
                ) from None

    def _check_model(
        self, sent: pydantic.BaseModel, arrived: pydantic.BaseModel, position: Position, path: Path
    ) -> None:
        for name, field in type(sent).model_fields.items():
            if field.exclude and name not in sent.model_fields_set and not self._strict:
                continue
            item, other = sent.__dict__.get(name), arrived.__dict__.get(name)
            if type(item) is type(other) and type(item) in _SCALARS and item == other:
                continue
            try:
                self.check(item, other, position.child(name), (*path, name))
            except ValueError:
                if not field.exclude:
                    raise
                raise ValueError(at((*path, name), "the field has exclude=True, so its value would be lost")) from None
            # A default in place of the value would pass as a conversion.
            is_dropped = name in sent.model_fields_set and name not in arrived.model_fields_set
            if is_dropped and type(item) is not type(other) and not self._is_equal(item, other):
                raise _changed(item, other, (*path, name), "pass a value of the annotated type")
        if sent.model_extra or arrived.model_extra:
            self.check(sent.model_extra or {}, arrived.model_extra or {}, position, path)
        if self._strict and sent.__pydantic_private__ != arrived.__pydantic_private__:
            raise ValueError(at(path, "private attributes are not sent, so their values would be lost"))

    def _is_equal(self, sent: Any, arrived: Any) -> bool:
        if isinstance(sent, datetime) and isinstance(arrived, datetime):
            # `==` is always false between two zones in the hour that the end of summer time repeats.
            return (sent.replace(tzinfo=None), sent.utcoffset()) == (arrived.replace(tzinfo=None), arrived.utcoffset())
        if isinstance(sent, time) and isinstance(arrived, time) and sent.tzinfo is not None and arrived.tzinfo is None:
            return False  # Without a date, a named zone has no offset, and `==` ignores it.
        if self._strict and not isinstance(sent, int | float if type(arrived) is float else type(arrived)):
            return False
        if type(sent) is type(arrived) and not _has_equality(type(sent)):
            return True  # The class has no equality, so its own pydantic schema has to be trusted.
        try:
            equal = sent == arrived
            # Arrays compare element by element.
            return bool(equal.all() if hasattr(equal, "all") else equal)
        except (TypeError, ValueError, ArithmeticError):
            return type(sent) is type(arrived)


def _refuse_unloaded(model: pydantic.BaseModel, path: Path) -> None:
    """A commit expires the attributes of a SQLModel row, and pydantic leaves them out instead of loading them."""
    if getattr(vars(model).get("_sa_instance_state"), "has_identity", False):
        for name, field in type(model).model_fields.items():
            if name not in vars(model) and not field.exclude:
                advice = "pass the row's id, or call session.refresh first"
                raise ValueError(at((*path, name), f"the attribute is not loaded, so it would be lost; {advice}"))


def _repeated_keys(mapping: Any) -> list[Any]:
    """The query strings and forms of web frameworks are mappings that can have several values for one key."""
    get_all = getattr(type(mapping), "getlist", None) or getattr(type(mapping), "getall", None)
    return [] if get_all is None else [key for key in mapping if len(get_all(mapping, key)) > 1]


def _has_equality(cls: Any) -> bool:
    return cls.__eq__ is not object.__eq__ or issubclass(cls, enum.Enum)


def _is_converted(sent: Any, arrived: Any, position: Position) -> bool:
    """Whether only the type changes, as for a field of a dataclass, which was never validated."""
    if isinstance(sent, Iterator) and not isinstance(sent, list):
        return isinstance(arrived, Iterator)
    if {isinstance(sent, PurePath), isinstance(arrived, PurePath)} == {True, False} and str(sent) == str(arrived):
        return True  # A function that takes `str | Path` treats both alike.
    if position.is_union or type(sent) is type(arrived) or isinstance(arrived, bytes) or arrived is None:
        return False
    if {type(sent), type(arrived)} <= {int, float, Decimal}:
        return Decimal(str(sent)) == Decimal(str(arrived))
    return isinstance(sent, _CONVERTIBLE) and not isinstance(sent, type(arrived))


def _advice(sent: Any, arrived: Any, position: Position) -> str:
    if position.is_untyped:
        return "annotate its type, or pass plain JSON values"
    if isinstance(sent, time) and sent.tzinfo is not None and sent.utcoffset() is None:
        return "pass the zone as an argument of its own"
    if position.is_union:
        return "JSON cannot tell the types of this union apart"
    if type(sent) is not type(arrived) and isinstance(sent, _CONVERTIBLE):
        return "pass a value of the annotated type"
    return "the receiver runs validators and __post_init__ again, so they must keep a valid value as it is"


def _changed(sent: Any, arrived: Any, path: Path, advice: str) -> ValueError:
    own, other = type(sent).__name__, type(arrived).__name__
    change = "with another value" if own == other else f"as {other}"
    return ValueError(at(path, f"a value of the type {own} would arrive {change}; {advice}"))


def _lost_key(sent: Mapping[Any, Any], arrived: Mapping[Any, Any], position: Position, path: Path) -> ValueError:
    key = next(key for key in sent if key not in arrived)
    cause = "the TypedDict does not declare it" if position.is_typed_dict else "two keys have the same form in JSON"
    return ValueError(at((*path, key), f"the key would be lost, because {cause}"))
