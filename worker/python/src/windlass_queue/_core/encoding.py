"""Writes plain values as JSON."""

import json

_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))
_SORTING_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


def encode_json(value: object) -> bytes:
    return _ENCODER.encode(value).encode()


def sorted_json(value: object) -> bytes:
    """Encodes equal values as equal bytes, whatever the order of their keys."""
    return _SORTING_ENCODER.encode(value).encode()
