"""Writes plain values as JSON."""

import json

_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))
_SORTING_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


def encode_json(value: object) -> bytes:
    return _ENCODER.encode(value).encode()


def with_member(others: object, name: bytes, value: bytes) -> bytes:
    """Encodes a dict with a further member whose value is already encoded."""
    return b'{"%b":%b%b' % (name, value, b"," + encode_json(others)[1:] if others else b"}")


def sorted_json(value: object) -> bytes:
    """Encodes equal values as equal bytes, whatever the order of their keys."""
    return _SORTING_ENCODER.encode(value).encode()
