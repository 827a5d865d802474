"""Finds the parts of a payload that a serialiser writes differently each time, as one that encrypts does.

Unique keys and digests must be equal for equal arguments, so they use the caller's values in place of these parts.
"""

import collections
import dataclasses
import json
from collections.abc import Iterator, Mapping
from typing import Any

import pydantic
from pydantic_core import to_jsonable_python

from .comparison import SECRETS
from .normal_forms import members


def randomised_parts(value: Any, plain: Any, again: Any) -> Iterator[tuple[str, Any]]:
    """Yields the JSON of each such part with its value. pydantic has made both `plain` and `again` from `value`."""
    if plain == again:
        return
    value = value.root if isinstance(value, pydantic.RootModel) else value
    if isinstance(value, (set, frozenset)) and isinstance(plain, list):
        plain.sort(key=lambda item: json.dumps(item, sort_keys=True))  # The payload has this order.
    elif isinstance(plain, (dict, list)):
        parts = list(members(value, plain))
        if 0 < len(parts) == len(plain) and [it for it, _ in parts] == [it for it, _ in members(value, again)]:
            for key, member in parts:
                yield from randomised_parts(member, plain[key], again[key])
            return
    yield json.dumps(plain), _without_serialisers(value)


def _without_serialisers(value: Any) -> Any:
    if isinstance(value, SECRETS):
        value = value.get_secret_value()
    elif isinstance(value, pydantic.BaseModel):
        value = dict(value)
    elif dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return {str(_without_serialisers(key)): _without_serialisers(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set, frozenset, collections.deque)):
        items = list(map(_without_serialisers, value))
        return sorted(items, key=json.dumps) if isinstance(value, (set, frozenset)) else items
    if isinstance(value, type):
        return value.__qualname__
    # The state that `pickle` would save identifies an object of any other class.
    return to_jsonable_python(
        value, bytes_mode="base64", fallback=lambda it: _without_serialisers(it.__reduce_ex__(2)[1:])
    )
