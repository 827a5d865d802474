"""Generates job ids. A job has its id before the first request, so that repeating the request is safe."""

import hashlib
import os
import time


def time_ordered_id() -> str:
    """Returns a UUID of version 7, which the server remembers for ten minutes after the job has ended."""
    return _format((time.time_ns() // 1_000_000).to_bytes(6, "big") + os.urandom(10), version=7)


def derived_id(name: str) -> str:
    """Returns the UUID of version 8 that the server and the other clients derive from `name`."""
    return _format(hashlib.sha256(name.encode()).digest()[:16], version=8)


def _format(data: bytes, version: int) -> str:
    raw = bytearray(data)
    raw[6] = raw[6] & 0x0F | version << 4
    raw[8] = raw[8] & 0x3F | 0x80
    text = raw.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"
