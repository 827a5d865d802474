"""Adjusts the JSON form of pydantic models, so that the receiver builds the same models from it."""

from __future__ import annotations

import collections
import dataclasses
import typing
from collections.abc import Mapping
from typing import Any

import pydantic
from pydantic.fields import FieldInfo

from ._positions import Position


def adjust(value: Any, plain: Any, position: Position, strict: bool) -> None:
    """Changes `plain`, which pydantic has made from `value`.

    It omits the unset fields that must stay unset, and adds fields under the names from which their models read them.
    A custom serialiser can give `plain` any form, so the caller must check the result.
    """
    if position.is_untyped or not isinstance(plain, (dict, list)):
        return
    if isinstance(value, pydantic.RootModel):
        adjust(value.root, plain, position, strict)
    elif isinstance(value, pydantic.BaseModel):
        if isinstance(plain, dict):
            _adjust_model(value, plain, position, strict)
    elif isinstance(value, Mapping) and isinstance(plain, dict):
        for (key, item), other in zip(value.items(), plain.values(), strict=False):
            adjust(item, other, position.child(key), strict)
    elif isinstance(value, (list, tuple, set, frozenset, collections.deque)) and isinstance(plain, list):
        for index, (item, other) in enumerate(zip(value, plain, strict=False)):
            adjust(item, other, position.child(index), strict)
    elif dataclasses.is_dataclass(value) and isinstance(plain, dict):
        for name, other in plain.items():
            adjust(getattr(value, name, None), other, position.child(name), strict)


def _adjust_model(model: pydantic.BaseModel, plain: dict[str, Any], position: Position, strict: bool) -> None:
    fields = type(model).model_fields
    # Other defaults are sent, because unique keys and workers in other languages depend on them.
    omits_defaults = strict or not any(field.is_required() for field in fields.values())
    for name, field in fields.items():
        if (written := field.serialization_alias or name) not in plain:
            continue
        value = model.__dict__.get(name)
        if name not in model.model_fields_set and (value is None or omits_defaults) and _is_default(value, field):
            del plain[written]
            continue
        adjust(value, plain[written], position.child(name), strict)
        if [written] not in (paths := validation_paths(name, field)):
            # Workers in other languages go on reading the written name, if the model tolerates it.
            keeps_both = model.model_config.get("extra") in (None, "ignore")
            _insert(plain, paths[0], plain[written] if keeps_both else plain.pop(written))


def _is_default(value: object, field: FieldInfo) -> bool:
    """Whether the receiver gets this value without being told. It needs a `Literal` to choose a class of a union."""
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
