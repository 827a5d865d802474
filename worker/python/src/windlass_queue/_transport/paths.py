"""Encodes names and parameters for the URLs of requests."""

import base64
import re
import urllib.parse

from .._core import without_none

#: A segment of a path with a character that has a meaning once a proxy has decoded it: one of `/\%?#;`, or a leading `+`.
_FRAGILE_SEGMENT = re.compile(r"(?<=/)(?:%2B|[^/]*%(?:2F|5C|25|3F|23|3B))[^/]*", re.IGNORECASE)


def segment(name: str) -> str:
    """Encodes a name as one segment of a path."""
    return f"+{name}" if name in (".", "..") else urllib.parse.quote(name, safe="")


def protect_names(path: str) -> str:
    """Writes names in Base64 if they would not survive a proxy that decodes paths, as nginx does below a prefix."""
    if "%" not in path:
        return path

    def encode(name: re.Match[str]) -> str:
        return f"+base64/{base64.urlsafe_b64encode(urllib.parse.unquote_to_bytes(name[0])).decode().rstrip('=')}"

    route, mark, parameters = path.partition("?")
    return _FRAGILE_SEGMENT.sub(encode, route) + mark + parameters


def query(**values: object) -> str:
    """Encodes the values that are not `None` as a query string."""
    text = urllib.parse.urlencode(without_none(values))
    return f"?{text}" if text else ""
