"""Sends the defaults of a model's unset fields, so that filters and other languages see them.

A header lists these fields, and a Python worker removes them again, so that they are unset in the handler's model too.
The header has a checksum of their objects, because a payload can be edited without its headers.

A result has no headers, and becomes a part of other payloads and of signals. Its unset fields are therefore marked by
white space around their names, which the server keeps and other parsers ignore.
"""

import base64
import contextlib
import copy
import functools
import json
import operator
import re
import uuid
import zlib
from collections.abc import Sequence
from typing import Any

from .logs import warn_once
from .rules import lacks_unique_paths, with_header

#: The path of each model in a payload, with the defaults of its unset fields.
Unset = Sequence[tuple[Sequence[Any], dict[str, Any]]]

UNSET_HEADER = "windlass-unset"
#: The limit of the decompressed header.
_LISTING_BYTES_MAX = 1024 * 1024
#: The name of a marked member. JSON has a tab only between its tokens, so no string can imitate it.
_MARKED = re.compile(rb'(?<=[{,])\t"([^"\\]*(?:\\.[^"\\]*)*)" \t:(?=\S)')
#: A prefix for the names of marked members while they are parsed or written. No real name has it.
_PREFIX = uuid.uuid4().hex
_PREFIXED = re.compile(rf'"{_PREFIX}([^"\\]*(?:\\.[^"\\]*)*)":')


class KeyedDefaults(dict[str, Any]):
    """Defaults that belong to a unique key, because they would count as set without `strict_values`."""


def with_defaults(body: dict[str, Any], unset: Unset) -> dict[str, Any]:
    """Returns the body of `POST /jobs` with the defaults and the header."""
    payload, fields, keyed = json.loads(json.dumps(body["payload"])), [], _keyed_paths(body)
    for path, defaults in unset:
        with contextlib.suppress(LookupError, TypeError, AttributeError):  # A hook has replaced the payload.
            model = _at(payload, path)
            excluded = [] if isinstance(defaults, KeyedDefaults) else keyed
            if added := [it for it in defaults if it not in model and not _overlaps([*path, it], excluded)]:
                model.update({name: defaults[name] for name in added})
                fields.append([path, added])
    if not fields:
        return body
    listing = json.dumps([_checksum(payload, fields), fields]).encode()
    marked = with_header(body, UNSET_HEADER, base64.b64encode(zlib.compress(listing)).decode())
    if marked is None or len(listing) > _LISTING_BYTES_MAX:
        warn_once(body["kind"], "%s: the defaults of unset fields are not sent, because their list exceeds the headers")
        return body
    return marked | {"payload": payload}


def without_defaults(payload: Any, header: str | None) -> Any:
    """Reverses `with_defaults`. It ignores a header that does not fit the payload."""
    if header is None:
        return payload
    with contextlib.suppress(ValueError, LookupError, TypeError, RecursionError, zlib.error):
        checksum, fields = json.loads(zlib.decompressobj().decompress(base64.b64decode(header), _LISTING_BYTES_MAX))
        if checksum == _checksum(payload, fields):
            original = copy.deepcopy(payload)
            for path, added in fields:
                for name in added:
                    del _at(original, path)[name]
            return original
    return payload


def encode_marked(result: Any, unset: Unset) -> bytes:
    """Returns the JSON of a result with its defaults."""
    result = json.loads(json.dumps(result))
    for path, defaults in unset:
        _at(result, path).update({_PREFIX + name: value for name, value in defaults.items()})
    text = json.dumps(result, ensure_ascii=False, separators=(",", ":"))
    return _PREFIXED.sub(r'\t"\1" \t:', text).encode()


class _MarkedDict(dict[str, Any]):
    """An object that has marked members, or contains such an object."""

    marked: Sequence[str] = ()


class _MarkedList(list[Any]):
    """A list that contains an object with marked members."""


def loads_marked(data: bytes) -> Any:
    """Like `json.loads`, but remembers which members `encode_marked` has added."""
    if b'" \t:' not in data:
        return json.loads(data.decode())
    return _with_marks(json.loads(_MARKED.sub(rf'"{_PREFIX}\1":'.encode(), data).decode()))


def _with_marks(value: Any) -> Any:
    if isinstance(value, list):
        items = [_with_marks(item) for item in value]
        return _MarkedList(items) if any(map(has_marks, items)) else items
    if not isinstance(value, dict):
        return value
    members = _MarkedDict({name.removeprefix(_PREFIX): _with_marks(item) for name, item in value.items()})
    members.marked = [name.removeprefix(_PREFIX) for name in value if name.startswith(_PREFIX)]
    return members if members.marked or any(map(has_marks, members.values())) else dict(members)


def has_marks(value: Any) -> bool:
    return isinstance(value, (_MarkedDict, _MarkedList))


def without_marked(value: Any) -> Any:
    """Returns a part of the value of `loads_marked` without the defaults."""
    if isinstance(value, _MarkedDict):
        return {name: without_marked(item) for name, item in value.items() if name not in value.marked}
    return [without_marked(item) for item in value] if isinstance(value, _MarkedList) else value


def _keyed_paths(body: dict[str, Any]) -> list[list[str]]:
    """Returns the paths that get no defaults, because a unique key must equal that of a job from version 0.1.2."""
    if (unique := body.get("unique")) is None:
        return [[]] if "windlass-unique" in body.get("headers", ()) else []
    # A replaced payload would keep the header of the earlier one.
    if unique.get("on_conflict") in ("replace", "debounce") or not unique.keys() & {"key", "by"}:
        return [[]]
    paths = [] if lacks_unique_paths(by := unique.get("by", []), body["payload"]) else [it.split(".") for it in by]
    return paths + [it[1:] for it in paths if it[0] in ("args", "payload", "$") and it[1:]]


def _overlaps(field: Sequence[Any], paths: list[list[str]]) -> bool:
    """Indexes are ignored, because a path without one selects from all elements."""
    own, *others = ([part for part in path if not str(part).isdecimal()] for path in (field, *paths))
    return any(all(b in (a, "*") for a, b in zip(own, other, strict=False)) for other in others)


def _at(payload: Any, path: Sequence[Any]) -> Any:
    return functools.reduce(operator.getitem, path, payload)


def _checksum(payload: Any, fields: list[Any]) -> int:
    return sum(zlib.crc32(json.dumps(_at(payload, path), sort_keys=True).encode()) for path, _ in fields)
