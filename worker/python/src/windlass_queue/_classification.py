"""Decides what the error of a request means. Only this module knows the error texts of older servers."""

import re
from collections.abc import Mapping
from typing import NamedTuple

#: The codes that this package gives to a response which lacks the server's format.
PROXY_CODES = ("http", "malformed_response")

#: The reasons that an older server shows only by a code and a part of its text.
_REASONS = (
    ("busy", " is full$", "queue_full"),
    ("denied", "token has expired or was revoked", "token_ended"),
    ("denied", "omit the worker id", "foreign_worker"),
    ("not_found", "^there is nothing at", "unknown_route"),
    ("method_not_allowed", "", "unknown_route"),
)


class Meaning(NamedTuple):
    """The attributes of the same names in `WindlassError`."""

    reason: str
    effect: str
    retry: str


def classify(code: str, status: int, detail: str, stated: Mapping[str, object]) -> Meaning:
    """`stated` is the body of the response. Its members take precedence over the code and the status."""
    reason = next((it for known, text, it in _REASONS if known == code and re.search(text, detail)), code)
    if code == "store_full" and stated.get("outage") is True:
        reason = "database_unavailable"
    if reason in ("queue_full", "store_full"):
        retry = "after_room"
    elif code in ("busy", "timeout") or status in (408, 429):
        retry = "soon"
    elif code in ("unreachable", "unavailable", "store_failed") or status in (502, 503, 504):
        retry = "after_outage"
    else:
        retry = "never"
    # The commit that saves a step can also end its lease.
    is_refusal = code in ("store_full", "tls") or (400 <= status < 500 and code != "stale_lease")
    derived = {"reason": reason, "effect": "none" if is_refusal else "unknown", "retry": retry}
    return Meaning(*(str(stated.get(name, value)) for name, value in derived.items()))


def unknown_member(detail: str) -> str | None:
    """Returns the member of a request's body that the server is too old for."""
    found = re.search(r'there is no key "(\w+)"|^a (digest) needs a parent', detail)
    return (found[1] or found[2]) if found else None
