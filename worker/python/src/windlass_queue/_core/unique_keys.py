"""Computes unique keys in the way in which the server does."""

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Any

from .encoding import encode_json

#: The server takes the 32 hexadecimal digits after this prefix as the computed key.
HASH_PREFIX = "windlass:hash:"
#: The server ignores further values at one path of a unique key.
_VALUES_MAX = 10_000


def unique_key(kind: str, unique: Mapping[str, Any], payload: Any) -> bytes:
    """Computes the key as `Unique::key_of` of the server does, so that conflicting jobs always meet."""
    if re.fullmatch(HASH_PREFIX + "[0-9a-f]{32}", unique.get("key", "")):
        return bytes.fromhex(unique["key"].removeprefix(HASH_PREFIX))
    parts = [b"" if unique.get("per") == "queue" else kind.encode()]
    if "key" in unique:
        parts += [b"key", unique["key"].encode()]
    elif "by" not in unique:
        parts += [b"payload", encode_json(payload)]
    for path in unique.get("by", ()):
        values, used = _select(payload, path), path
        if not values and path.startswith(("args.", "payload.", "$.")):
            used = path.partition(".")[2]
            values = _select(payload, used)
        parts += [used.encode(), b",".join(map(encode_json, values)) or b"null"]
    return hashlib.sha256(b"".join(len(part).to_bytes(8, "big") + part for part in parts)).digest()[:16]


def _select(payload: Any, path: str) -> list[Any]:
    found = [payload]
    for part in path.split("."):
        found = [child for value in found for child in _children(value, part)][:_VALUES_MAX]
    return found


def _children(value: Any, part: str) -> Sequence[Any]:
    if not isinstance(value, (list, tuple)):
        value = [value]
    elif part.isascii() and part.removeprefix("+").isdecimal():
        return value[int(part) : int(part) + 1]
    return [item[part] for item in value if isinstance(item, dict) and part in item]
