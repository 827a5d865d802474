"""Parses the response to a fetch, so that one unreadable payload does not lose the other jobs."""

from __future__ import annotations

import json
import re
from typing import Any

#: The keys before and after a payload, any other string, and brackets.
_TOKEN = re.compile(rb'"payload":|,"lease":|"[^"\\]*(?:\\.[^"\\]*)*"|[\[\]{}]')
#: The keys of a job are inside the response, its list of jobs, and the job.
_JOB_DEPTH = 3


def parse_fetched(data: bytes) -> Any:
    """Like `json.loads`. A job whose payload Python cannot read gets the key `unreadable` with the cause.

    The server stores any JSON, but Python refuses deep nesting and integers with thousands of digits.
    """
    try:
        return json.loads(data)
    except (ValueError, RecursionError):
        pass
    parts, depth, start = [], 0, 0
    for token in _TOKEN.finditer(data):
        text = token[0]
        depth += (text in (b"[", b"{")) - (text in (b"]", b"}"))
        if depth == _JOB_DEPTH and text == b'"payload":':
            parts.append(data[start : token.end()])
            start = token.end()
        elif depth == _JOB_DEPTH and text == b',"lease":':
            parts.append(_readable(data[start : token.start()]))
            start = token.start()
    return json.loads(b"".join([*parts, data[start:]]))


def _readable(payload: bytes) -> bytes:
    try:
        # The margin covers the levels that the response adds.
        json.loads(b"[" * 2 * _JOB_DEPTH + payload + b"]" * 2 * _JOB_DEPTH)
    except (ValueError, RecursionError) as error:
        return b'null,"unreadable":' + json.dumps(str(error)).encode()
    return payload
