"""Chooses the namespace of a job by rendezvous hashing, in the same way as the Rust and TypeScript libraries."""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

from .._core import encode_json, stored_name

_MASK = 0xFFFF_FFFF
#: The server ignores further values at one path of a unique key.
_VALUES_MAX = 10_000


class Rendezvous:
    """Gives each namespace a score for a job. The highest wins, so a new namespace moves only the jobs that it wins."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = [(name, _hash(name.encode())) for name in names]

    def ranking(self, data: bytes) -> list[str]:
        """Returns the namespaces by descending score. The name breaks ties, so the order of the list never matters."""
        key = _hash(data)
        return [name for _, name in sorted([(-_mix(key ^ seed), name) for name, seed in self._names])]


def id_bytes(id: str) -> bytes:
    """Returns the 16 bytes of a UUID, or none if the text is not hexadecimal. The server refuses such an id."""
    try:
        return bytes.fromhex(id.replace("-", ""))
    except ValueError:
        return b""


def job_bytes(body: Mapping[str, Any], id: str) -> bytes:
    """Returns the job's group, else its unique key, else its id. `body` is that of `POST /jobs`."""
    if group := stored_name(body.get("group", body.get("headers", {}).get("windlass-group", ""))):
        return group.encode()
    if "unique" in body:
        return unique_key(stored_name(body["kind"]), body["unique"], body["payload"])
    return id_bytes(id)


def unique_key(kind: str, unique: Mapping[str, Any], payload: Any) -> bytes:
    """Computes the key as `Unique::key_of` of the server does, so that conflicting jobs always meet."""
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


def _hash(data: bytes) -> int:
    """Returns the 32-bit FNV-1a hash, mixed because its low bits are weak for short inputs."""
    value = 0x811C_9DC5
    for byte in data:
        value = (value ^ byte) * 0x0100_0193 & _MASK
    return _mix(value)


def _mix(value: int) -> int:
    """Applies the 32-bit finaliser of MurmurHash3."""
    value = (value ^ value >> 16) * 0x85EB_CA6B & _MASK
    value = (value ^ value >> 13) * 0xC2B2_AE35 & _MASK
    return value ^ value >> 16
