"""Chooses the namespace of a job by rendezvous hashing, in the same way as the Rust and TypeScript libraries."""

from collections.abc import Mapping, Sequence
from typing import Any

from .._core import stored_name, unique_key

_MASK = 0xFFFF_FFFF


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
