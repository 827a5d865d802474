"""Decides what the error of a request means."""

from collections.abc import Mapping
from typing import NamedTuple

#: The codes that this package gives to a response which lacks the server's format.
PROXY_CODES = ("http", "malformed_response")

#: The statuses with which the server or a proxy reports an outage. Those from 520 are Cloudflare's.
OUTAGE_STATUSES = (502, 503, 504, 520, 521, 522, 523, 524)


class Meaning(NamedTuple):
    """The attributes of the same names in `WindlassError`."""

    reason: str
    effect: str
    retry: str


def classify(code: str, status: int, stated: Mapping[str, object]) -> Meaning:
    """`stated` is the body of the response. Its members take precedence over the code and the status."""
    reason = stated.get("reason", code)
    if reason in ("queue_full", "store_full"):
        retry = "after_room"
    elif code in ("busy", "timeout") or status in (408, 429):
        retry = "soon"
    elif code in ("unreachable", "unavailable", "store_failed") or status in OUTAGE_STATUSES:
        retry = "after_outage"
    else:
        retry = "never"
    # The commit that saves a step can also end its lease.
    is_refusal = code in ("store_full", "tls") or (400 <= status < 500 and code != "stale_lease")
    derived = {"reason": reason, "effect": "none" if is_refusal else "unknown", "retry": retry}
    return Meaning(*(str(stated.get(name, value)) for name, value in derived.items()))
