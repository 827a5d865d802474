"""Adjusts the JSON form of pydantic models, so that the receiver builds the same models from it."""

import functools
import typing
from collections.abc import Iterator
from typing import Any

import pydantic
from pydantic.fields import FieldInfo

from .._core import KeyedDefaults
from .comparison import fingerprint
from .normal_forms import members
from .positions import Position

#: The defaults that were removed from the JSON object of each model, by the `id` of that object.
Omitted = dict[int, dict[str, Any]]
#: The number of classes whose fields are remembered.
_CLASSES_MAX = 512


def fingerprint_with_models(value: Any) -> object:
    """Like `fingerprint`, but the value or the members of a dict may be models that `adjust` would not change.

    All fields of these models must be set, and have built-in types.
    """
    if type(value) is dict:
        marks = [_fingerprint_of_member(it) for it in value.values()]
        return None if None in marks or (keys := fingerprint(list(value))) is None else (keys, marks)
    return _fingerprint_of_member(value)


def _fingerprint_of_member(value: Any) -> object:
    cls: Any = type(value)
    if (count := _count_simple_fields(cls)) is None:
        return fingerprint(value)
    if not count == len(value.__dict__) == len(value.__pydantic_fields_set__) or value.__pydantic_extra__:
        return None
    return (mark := fingerprint(value.__dict__)) and (cls, mark)


@functools.lru_cache(_CLASSES_MAX)
def _count_simple_fields(cls: Any) -> int | None:
    """Returns `None` unless the class is a model that keeps all its state in fields, and sends them by their names."""
    if cls is pydantic.BaseModel or not issubclass(cls, pydantic.BaseModel) or issubclass(cls, pydantic.RootModel):
        return None
    fields = cls.model_fields.values()
    is_renamed_or_excluded = any(it.validation_alias or it.serialization_alias or it.exclude for it in fields)
    return None if is_renamed_or_excluded or cls.__private_attributes__ else len(fields)


def adjust(value: Any, plain: Any, position: Position, strict: bool, omitted: Omitted) -> None:
    """Changes `plain`, which pydantic has made from `value`.

    It omits the unset fields that must stay unset, and adds fields under the names from which their models read them.
    A custom serialiser can give `plain` any form, so the caller must check the result.
    """
    if position.is_untyped or not isinstance(plain, (dict, list)):
        return
    if isinstance(value, pydantic.RootModel):
        adjust(value.root, plain, position, strict, omitted)
    elif isinstance(value, pydantic.BaseModel):
        if isinstance(plain, dict):
            _adjust_model(value, plain, position, strict, omitted)
    else:
        for key, member in members(value, plain):
            adjust(member, plain[key], position.child(key), strict, omitted)


def locate(plain: Any, omitted: Omitted, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yields the path and the omitted defaults of each model. Call it after sets have been sorted."""
    if id(plain) in omitted:
        yield path, omitted[id(plain)]
    if isinstance(plain, (dict, list)):
        for key, item in plain.items() if isinstance(plain, dict) else enumerate(plain):
            yield from locate(item, omitted, (*path, key))


def _adjust_model(
    model: pydantic.BaseModel, plain: dict[str, Any], position: Position, strict: bool, omitted: Omitted
) -> None:
    fields = type(model).model_fields
    # A default other than None is omitted only in a patch or if `strict` is set. Otherwise it stays, and the receiver
    # counts it as set. Omitting it would change the payload, which would no longer match existing unique keys.
    is_patch = not any(field.is_required() for field in fields.values())
    for name, field in fields.items():
        if (written := field.serialization_alias or name) not in plain:
            continue
        value = model.__dict__.get(name)
        if name not in model.model_fields_set and (value is None or is_patch or strict) and _is_default(value, field):
            if (default := plain.pop(written)) is not None:
                omitted.setdefault(id(plain), {} if is_patch else KeyedDefaults())[written] = default
            continue
        if isinstance(plain[written], (dict, list)):
            adjust(value, plain[written], position.child(name), strict, omitted)
        if [written] not in (paths := validation_paths(name, field)):
            # Workers in other languages go on reading the written name, if the model tolerates it.
            keeps_both = model.model_config.get("extra") in (None, "ignore")
            _insert(plain, paths[0], plain[written] if keeps_both else plain.pop(written))


def _is_default(value: object, field: FieldInfo) -> bool:
    """Whether the receiver restores this value by itself. It needs a `Literal` to choose a class of a union."""
    if typing.get_origin(field.annotation) is typing.Literal:
        return False
    if field.default_factory is not None:
        return field.default_factory in (list, dict, set) and not value
    return value is field.default or (type(value) is type(field.default) and (value == field.default) is True)


def validation_paths(name: str, field: FieldInfo) -> list[list[Any]]:
    """Returns the paths at which validation looks for a field."""
    alias = field.validation_alias or name
    choices = alias.choices if isinstance(alias, pydantic.AliasChoices) else [alias]
    return [[choice] if isinstance(choice, str) else choice.path for choice in choices]


def _insert(plain: Any, path: list[Any], value: object) -> None:
    for key in path[:-1]:
        plain = plain.setdefault(key, {}) if isinstance(plain, dict) and isinstance(key, str) else None
    if isinstance(plain, dict) and isinstance(path[-1], str):
        plain.setdefault(path[-1], value)
