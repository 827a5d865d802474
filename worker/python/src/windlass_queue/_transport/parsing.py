"""Parses responses so that one value which Python cannot read does not hide the other jobs or messages.

The server stores any JSON, but Python refuses deep nesting and integers with thousands of digits.
"""

import base64
import json
import re
from typing import Any

from .._core import loads_marked

#: The keys of the values that applications choose, any other string, brackets and commas.
_TOKEN = re.compile(rb'"(?:payload|result)":|"[^"\\]*(?:\\.[^"\\]*)*"|[\[\]{},]')
_KEYS = (b'"payload":', b'"result":')
#: More levels than a response adds around a value.
_MARGIN = 8
#: The member that is added beside a replaced value, with the cause.
UNREADABLE_PAYLOAD, UNREADABLE_RESULT = "unreadable_payload", "unreadable_result"


def parse_response(data: bytes) -> Any:
    """Like `json.loads`. A payload or result that Python cannot read gets the Base64 form of content that is not JSON."""
    try:
        return loads_marked(data)
    except (ValueError, RecursionError):
        return loads_marked(_with_readable_values(data))


def _with_readable_values(data: bytes) -> bytes:
    """Checks each payload and result that is not inside another one."""
    parts, start, depth, key = [], 0, 0, None
    for token in _TOKEN.finditer(data):
        text = token[0]
        if key is None:
            if text in _KEYS:
                parts.append(data[start : token.end()])
                start, key = token.end(), text
        elif depth == 0 and text in (b",", b"}"):
            parts.append(_readable(key, data[start : token.start()]))
            start, key = token.start(), None
        else:
            depth += (text in (b"[", b"{")) - (text in (b"]", b"}"))
    return b"".join([*parts, data[start:]])


def _readable(key: bytes, value: bytes) -> bytes:
    try:
        json.loads(b"[" * _MARGIN + value + b"]" * _MARGIN)
    except (ValueError, RecursionError) as error:
        encoded = {"content_type": "application/json", "base64": base64.b64encode(value).decode()}
        member = UNREADABLE_PAYLOAD if key == _KEYS[0] else UNREADABLE_RESULT
        return f'{json.dumps(encoded)},"{member}":{json.dumps(str(error))}'.encode()
    return value
