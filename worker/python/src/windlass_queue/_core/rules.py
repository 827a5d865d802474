"""The server's rules for a job, from `core/protocol/src/limits.rs`.

The server sees a job of a transaction only after the commit, when it cannot report a mistake to the caller. These
checks must never be stricter than the server's, except that they refuse a job that expires before it is due.
"""

import json
import re
import time
from collections.abc import Mapping
from typing import Any

from .._quantities import milliseconds

PAYLOAD_BYTES_MAX = 4 * 1024 * 1024
DELAY_MS_MAX = 10 * 366 * 24 * 3_600_000
_RUN_AT_MS_MIN = 100_000_000_000
_HEADERS_MAX, _HEADERS_BYTES_MAX = 32, 8 * 1024
#: The server does not count these headers of a message towards the limits.
_UNCOUNTED_HEADERS = {"windlass-exchange", "windlass-routing-key", "windlass-dead-letter", "windlass-amqp-properties"}
_UNIQUE_CHOICES = {
    "until": ("start", "end", "success", "time"),
    "per": ("kind", "queue"),
    "on_conflict": ("skip", "refuse", "replace", "reschedule", "debounce"),
}

_HIDDEN = "\xad\u200b\u2060\ufeff"
_SPACES = "".join(c for c in map(chr, range(0x3001)) if c.isspace() and not "\x1c" <= c <= "\x1f")
#: The characters that the server removes around a name.
_BLANKS = _SPACES + _HIDDEN + "\u200c\u200d\u200e\u200f\u202a\u202b\u202c\u202d\u202e"
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")
_PLAIN_QUEUE = re.compile(r"(?!\.\.?$|windlass\.deleted\.)[A-Za-z0-9_.:/@-]{1,128}")

# The server has more units than `_quantities`.
_UNITS = "nanos|nsec|ns|usec|us|µs|millis|msec|ms|seconds?|secs?|s|minutes?|mins?|m|hours?|hrs?|h|days?|d"
_UNITS += "|weeks?|wks?|w|months?|years?|yrs?|y"
_WAIT = rf"""[\s"']*(?:\+?\d+|(?:\d[\d.\s]*(?:{_UNITS})\s*)+)[\s"']*"""
_BACKOFF = re.compile(
    rf"(?:fixed:{_WAIT}|exp:{_WAIT}:(?P<factor>\+?\d+\.?\d*):{_WAIT}|list:{_WAIT}(?:,{_WAIT}){{0,63}})"
    r"(?:~(?P<jitter>\+?\d+)%*)?"
)


def is_plain_queue(name: str) -> bool:
    """Whether the first job creates a queue of this name. Only an AMQP client can create the others."""
    return _PLAIN_QUEUE.fullmatch(name) is not None


def undeclared_queue(name: str) -> ValueError:
    """Returns the error for a name that is not plain, if no such queue exists."""
    return ValueError(f"the queue name {name!r} must have at most 128 ASCII letters, digits and _ - . : / @")


def queue_name(name: object) -> str:
    """Returns the name that the server uses: without surrounding spaces, if the rest is plain."""
    text = check_string("queue", name)
    trimmed = text.strip(_SPACES)
    return _sized("queue", trimmed if not trimmed or is_plain_queue(trimmed) else text, 1, 255)


def check_body(body: Mapping[str, Any]) -> None:
    """Raises `TypeError` or `ValueError` for an invalid option in the body of `POST /jobs`."""
    _printable("kind", _sized("kind", _name("kind", body["kind"]), 1, 255))
    check_range("priority", body.get("priority", 0), -128, 127)
    check_range("max_attempts", body.get("max_attempts", 1), 1, 10_000)
    _check_times(body)
    if "backoff" in body:
        _check_backoff(body["backoff"])
    if "unique" in body:
        _check_unique(body["unique"])
    if "tags" in body and sum(bool(_sized("a tag", _name("a tag", tag), 0, 128)) for tag in body["tags"]) > 32:
        raise ValueError("a job may have at most 32 tags")
    if body.keys() & {"group", "needs", "headers"}:
        _check_headers(body)


def with_header(body: dict[str, Any], name: str, value: str) -> dict[str, Any] | None:
    """Returns the body with another header, or `None` if the job has no room for it."""
    counted = body | {"headers": (headers := body.get("headers", {}) | {name: value})}
    # The server stores the option `unique` as a header, and counts its size.
    if (unique := counted.pop("unique", None)) is not None:
        counted["headers"] = headers | {"windlass-unique": json.dumps(unique)}
    try:
        _check_headers(counted)
    except ValueError:
        return None
    return body | {"headers": headers}


def lacks_unique_paths(paths: list[str], payload: object) -> bool:
    return bool(paths) and all(_lacks(payload, path) and _lacks(payload, path.partition(".")[2]) for path in paths)


def check_unique_paths(paths: list[str], payload: object) -> None:
    """Raises `ValueError` if the payload certainly has no value at any of the paths."""
    if lacks_unique_paths(paths, payload):
        raise ValueError(f"the payload has no value at {', '.join(paths)}, so the job has no unique key")


def _lacks(value: object, path: str) -> bool:
    for key in path.split("."):
        if not isinstance(value, dict) or key == "*":
            # The server decides about lists and wildcards.
            return not isinstance(value, (dict, list))
        if key not in value:
            return True
        value = value[key]
    return False


def check_string(what: str, value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{what} must be a string, not {type(value).__name__}")
    return value


def check_flag(what: str, value: object) -> None:
    if not isinstance(value, bool):
        raise TypeError(f"{what} must be True or False, not {value!r}")


def stored_name(text: str) -> str:
    """Returns a name without the blanks that the server removes."""
    return text.strip(_BLANKS)


def _name(what: str, value: object) -> str:
    name = stored_name(check_string(what, value))
    if not name.isascii() and any(hidden in name for hidden in _HIDDEN):
        raise ValueError(f"{what} contains an invisible character")
    return name


def _sized(what: str, text: str, least: int, most: int) -> str:
    if not least <= (size := len(text.encode())) <= most:
        raise ValueError(f"{what} must be {least} to {most} bytes long, but has {size}")
    return text


def _printable(what: str, text: str) -> str:
    if _CONTROL.search(text):
        raise ValueError(f"{what} must not contain control characters")
    return text


def check_range(what: str, value: Any, least: int, most: int) -> None:
    """Raises `TypeError` or `ValueError` unless `value` is a whole number from `least` to `most`."""
    if isinstance(value, bool) or not (isinstance(value, int) or (isinstance(value, float) and value.is_integer())):
        raise TypeError(f"{what} must be a whole number, not {value!r}")
    if not least <= value <= most:
        raise ValueError(f"{what} must be from {least} to {most}, not {value!r}")


def _check_times(body: Mapping[str, Any]) -> None:
    if body.get("timeout_ms") == 0:
        raise ValueError("a timeout of zero would fail every attempt; use None for no limit")
    start, delay = "delay", body.get("delay_ms", 0)
    if "run_at" in body:
        if body["run_at"] < _RUN_AT_MS_MIN:
            raise ValueError("run_at is before 1974, which is probably a mistake")
        start, delay = "run_at", body["run_at"] - time.time() * 1000
    if delay > DELAY_MS_MAX:
        raise ValueError(f"{start} is more than ten years ahead")
    if delay > 0 and "expires_in_ms" in body and delay >= body["expires_in_ms"]:
        raise ValueError(f"the job would expire before it is due; expires_in counts from now, and must exceed {start}")


def _check_backoff(backoff: object) -> None:
    if isinstance(backoff, dict):
        return  # The object form of the HTTP API is left to the server.
    match = _BACKOFF.fullmatch(check_string("backoff", backoff))
    if match is None or not 1 <= float(match["factor"] or 1) <= 100 or int(match["jitter"] or 0) > 100:
        raise ValueError(
            f"backoff is {backoff!r}; write fixed:5s, exp:1s:2:1h with a factor from 1 to 100, or list:1s,5s,1m "
            "with up to 64 delays, and append ~20 for 20 % jitter"
        )
    if match["factor"]:
        _, first, _, longest = match[0].partition("~")[0].split(":")
        try:
            is_reversed = milliseconds(longest, "backoff") < milliseconds(first, "backoff")
        except ValueError:
            return  # Only the server knows this unit.
        if is_reversed:
            raise ValueError(f"backoff is {backoff!r}, but the longest delay is shorter than the first")


def _check_unique(unique: Mapping[str, Any]) -> None:
    for option, choices in _UNIQUE_CHOICES.items():
        if unique.get(option, choices[0]) not in choices:
            raise ValueError(f"{option} of Unique must be one of {', '.join(choices)}, not {unique[option]!r}")
    check_flag("rerun of Unique", unique.get("rerun", False))
    for path in unique.get("by", ()):
        check_string("a unique path", path)
    if "key" in unique:
        _sized("the unique key", check_string("the unique key", unique["key"]), 1, 1024)
        if "by" in unique:
            raise ValueError("give Unique either key or by, not both")
    if unique.get("until") == "time" and "for_ms" not in unique:
        raise ValueError('Unique(until="time") needs for_')
    if not 1 <= unique.get("for_ms", 1) <= DELAY_MS_MAX:
        raise ValueError("for_ of Unique must be longer than zero and at most ten years")


def _check_headers(body: Mapping[str, Any]) -> None:
    """Also checks the group and the labels, which the server stores and counts as headers."""
    headers = {
        _name("the name of a header", name): check_string(f"the header {name}", value)
        for name, value in body.get("headers", {}).items()
    }
    if group := _printable("group", _sized("group", _name("group", body.get("group", "")), 0, 128)):
        headers["windlass-group"] = group
    if labels := [
        _printable("a label", _sized("a label", _name("a label", it), 1, 64)) for it in body.get("needs", ())
    ]:
        if len(labels) > 8 or re.search(r"[,\s]", "".join(labels)):
            raise ValueError(f"needs must be a list of at most 8 labels without commas or spaces, not {labels!r}")
        headers["windlass-needs"] = ",".join(labels)
    sizes = [len((name + value).encode()) for name, value in headers.items() if name not in _UNCOUNTED_HEADERS]
    if len(sizes) + ("unique" in body) > _HEADERS_MAX or sum(sizes) > _HEADERS_BYTES_MAX:
        raise ValueError(f"a job may have at most {_HEADERS_MAX} headers of {_HEADERS_BYTES_MAX} bytes together")
