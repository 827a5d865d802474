"""Gives the JSON form of a set the same order in every process, because digests of payloads depend on it."""

from __future__ import annotations

import collections
import dataclasses
import json
from collections.abc import Mapping
from typing import Any

import pydantic


def sort_sets(value: Any, plain: Any) -> Any:
    """Changes and returns `plain`, which pydantic has made from `value`."""
    if isinstance(value, pydantic.RootModel):
        sort_sets(value.root, plain)
    elif isinstance(plain, list) and isinstance(value, (list, tuple, set, frozenset, collections.deque)):
        for item, other in zip(value, plain, strict=False):
            sort_sets(item, other)
        # The order of integers does not depend on the process, and existing unique keys contain it.
        if isinstance(value, (set, frozenset)) and not all(type(item) is int for item in value):
            plain.sort(key=lambda item: json.dumps(item, sort_keys=True))
    elif isinstance(plain, dict) and isinstance(value, Mapping):
        for item, other in zip(value.values(), plain.values(), strict=False):
            sort_sets(item, other)
    elif isinstance(plain, dict) and isinstance(value, pydantic.BaseModel):
        for name, field in type(value).model_fields.items():
            sort_sets(value.__dict__.get(name), plain.get(field.serialization_alias or name))
    elif isinstance(plain, dict) and dataclasses.is_dataclass(value):
        for name, other in plain.items():
            sort_sets(getattr(value, name, None), other)
    return plain
