"""Gives equal times, decimals and sets the same JSON form, because unique keys and digests depend on it."""

import collections
import dataclasses
import json
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any

import pydantic
from pydantic_core import to_jsonable_python

#: A decimal with a larger exponent keeps one, so that `1E+999999` does not become a million digits.
_EXPONENT_MAX = 100


def normalize(value: Any, plain: Any, paths: Sequence[str]) -> Any:
    """Changes and returns `plain`, which pydantic has made from `value`. Without `paths`, all of it counts."""
    split = [path.split(".") for path in paths]
    # The server accepts these prefixes, unless the payload has a member of that name.
    prefixes = {"args", "payload", "$"} - set(plain if isinstance(plain, dict) else ())
    return _normalize(value, plain, [it[1:] if it[0] in prefixes else it for it in split] or [[]])


def _normalize(value: Any, plain: Any, paths: list[list[str]]) -> Any:
    if isinstance(value, pydantic.RootModel):
        return _normalize(value.root, plain, paths)
    if isinstance(value, (datetime, Decimal)):
        # A custom serialiser has chosen its own form.
        return _normal_form(value) if [] in paths and plain == to_jsonable_python(value) else plain
    for key, member in members(value, plain):
        inner = [it[1:] for it in paths if not it or it[0] in (str(key), "*")]
        if isinstance(plain, list):
            # A path without an index selects from all elements.
            inner += [it for it in paths if it and not it[0].isdecimal()]
        if inner:
            plain[key] = _normalize(member, plain[key], inner)
    return plain


def sort_sets(value: Any, plain: Any) -> Any:
    """Like `normalize`. The order of a set would otherwise differ between processes."""
    if isinstance(value, pydantic.RootModel):
        return sort_sets(value.root, plain)
    for key, member in members(value, plain):
        sort_sets(member, plain[key])
    # The order of integers does not depend on the process, and existing unique keys contain it.
    if isinstance(value, (set, frozenset)) and isinstance(plain, list) and any(type(it) is not int for it in value):
        plain.sort(key=lambda item: json.dumps(item, sort_keys=True))
    return plain


def members(value: Any, plain: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each index or key of `plain` with the value that it was made from."""
    if isinstance(plain, list) and isinstance(value, (list, tuple, set, frozenset, collections.deque)):
        yield from zip(range(len(plain)), value, strict=False)
    elif isinstance(plain, dict) and isinstance(value, Mapping):
        yield from zip(plain, value.values(), strict=False)
    elif isinstance(plain, dict) and isinstance(value, pydantic.BaseModel):
        aliases = {name: field.serialization_alias for name, field in type(value).model_fields.items()}
        yield from ((key, it) for name, it in value if (key := aliases.get(name) or name) in plain)
    elif isinstance(plain, dict) and dataclasses.is_dataclass(value):
        yield from ((name, getattr(value, name, None)) for name in plain)


def _normal_form(value: datetime | Decimal) -> Any:
    if isinstance(value, datetime):
        return to_jsonable_python(value if value.utcoffset() is None else value.astimezone(timezone.utc))
    sign, digits, exponent = value.as_tuple()
    if not isinstance(exponent, int):
        return str(value)
    # `Decimal.normalize` would round to the precision of the context.
    if not (kept := "".join(map(str, digits)).rstrip("0")):
        return "0"
    exponent += len(digits) - len(kept)
    return format(Decimal(f"{'-' * sign}{kept}E{exponent}"), "f" if abs(exponent) <= _EXPONENT_MAX else "E")
