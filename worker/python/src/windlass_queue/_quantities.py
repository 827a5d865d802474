"""Parses durations, times, sizes, rates and lists of names, in the notation of the `windlass` command."""

import math
import re
import time
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta, timezone
from typing import Any

#: Seconds, a `timedelta`, or a string such as `"250ms"`, `"2m"` or `"1h 30m"`.
Duration = float | timedelta | str

_UNIT_MS = {
    name: ms
    for names, ms in [
        ("ms msec millis millisecond milliseconds", 1),
        ("s sec secs second seconds", 1_000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    ]
    for name in names.split()
}
_EPOCH = datetime.fromtimestamp(0, timezone.utc)
_NUMBER = r"[0-9]{1,15}(?:\.[0-9]{1,15})?"
_TERM = rf"({_NUMBER})\s*([a-z]+)\s*"


def milliseconds(value: Duration, name: str, *, clamp: bool = False) -> int:
    """Converts a duration, rounding up. A negative one is an error, or zero with `clamp`. Errors mention `name`."""
    if isinstance(value, timedelta):
        ms = value.total_seconds() * 1000
    elif isinstance(value, str):
        ms = _parse_duration(value.strip(), name)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        ms = value * 1000
    else:
        raise TypeError(f'{name} must be seconds, a timedelta or a string such as "2m", not {type(value).__name__}')
    if not math.isfinite(ms) or (ms < 0 and not clamp):
        raise ValueError(f"{name} must be finite and not negative, but is {value!r}")
    # Rounding first keeps 1.1 seconds from becoming 1,101 ms.
    return max(0, math.ceil(round(ms, 4)))


def seconds(value: Duration, name: str, *, clamp: bool = False) -> float:
    """Like `milliseconds`, but returns seconds."""
    return milliseconds(value, name, clamp=clamp) / 1000


def _parse_duration(text: str, name: str) -> float:
    if re.fullmatch(_NUMBER, text):
        return float(text) * 1000
    terms = re.findall(_TERM, text) if re.fullmatch(f"(?:{_TERM})+", text) else []
    if not terms or any(unit not in _UNIT_MS for _, unit in terms):
        raise ValueError(f"{name} is {text!r}; write it as 250ms, 30s, 5m, 1h30m or 2d, in lower case")
    return sum(float(number) * _UNIT_MS[unit] for number, unit in terms)


def timestamp_ms(value: datetime, name: str) -> int:
    """Converts an aware `datetime` to milliseconds since the epoch."""
    if not isinstance(value, datetime):
        raise TypeError(f"{name} must be a datetime, not {type(value).__name__}")
    if value.utcoffset() is None:
        raise ValueError(f"{name} has no time zone; use an aware datetime, such as datetime.now(timezone.utc)")
    return math.ceil(round(value.timestamp() * 1000, 3))


def now_ms() -> int:
    return time.time_ns() // 10**6


def time_of(ms: float) -> datetime:
    """Converts milliseconds since the epoch to a time in UTC."""
    return _EPOCH + timedelta(milliseconds=ms)


def size_bytes(value: int | str, name: str) -> int:
    """Converts a number of bytes, or a size such as `512MiB`, `512 mb` or `0.5G`. All units are powers of 1,024."""
    match = re.fullmatch(rf"({_NUMBER})\s*(?:([KMGT])I?)?B?", str(value).strip().upper())
    if match is None:
        raise ValueError(f"{name} is {value!r}; write it as 512MiB or 1GiB")
    return int(float(match[1]) * (1 << 10 * " KMGT".index(match[2] or " ")))


def start_rate(text: str) -> dict[str, int]:
    """Parses a rate such as `100/min` or `5/10s` into its form in the HTTP API."""
    match = re.fullmatch(r"([0-9]{1,9})\s*/\s*(\S.*)", text.strip()) if isinstance(text, str) else None
    if match is None:
        raise ValueError(f"rate is {text!r}; write it as JOBS/TIME, such as 100/min or 5/10s")
    return {"starts": int(match[1]), "per_ms": _window_ms(match[2])}


def budget_rate(text: object, unit: str) -> dict[str, float]:
    """Like `start_rate`, for the rate of a budget, whose amount may have a fraction."""
    match = re.fullmatch(rf"({_NUMBER})\s*/\s*(\S.*)", text.strip()) if isinstance(text, str) else None
    if match is None:
        raise ValueError(f"the rate of {unit} is {text!r}; write it as AMOUNT/TIME, such as 200000/min or 1000/20s")
    return {"amount": float(match[1]), "per_ms": _window_ms(match[2])}


def _window_ms(text: str) -> int:
    return milliseconds(f"1{text}" if text[0].isalpha() else text, "the time of the rate")


def names(value: str | Iterable[str]) -> list[str]:
    """Returns a list of names. A string is one name, not a sequence of letters."""
    return [value] if isinstance(value, str) else list(value)


def comma_separated(value: str | Iterable[str]) -> list[str]:
    """Like `names`, but also splits at commas, and removes blanks and repetitions."""
    parts = (part.strip() for text in names(value) for part in text.split(","))
    return list(dict.fromkeys(part for part in parts if part))


def encode_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Converts the settings of a stream or a retention. All but `topics` and `max_bytes` are durations."""
    body: dict[str, Any] = {}
    for name, value in settings.items():
        if name == "topics":
            body[name] = names(value)
        elif name == "max_bytes":
            body[name] = None if value is None else size_bytes(value, name)
        else:
            body[f"{name}_ms"] = None if value is None else milliseconds(value, name)
    return body
