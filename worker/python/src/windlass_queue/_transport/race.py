"""Sends copies of a request whose connection is silent, and takes the first response.

A load balancer may pass a connection to a node that is suspended or gone. The first connection stays open, because the
server may only be slow.
"""

import contextlib
import math
import re
import time
from collections.abc import Callable

from .._errors import WindlassError, in_doubt, is_outage
from .failures import connection_error
from .node import Exchange

#: How long a request may be silent before a copy is sent, in seconds.
SILENCE = 1.0
#: Each part of a body of this size extends that time by a second.
UPLOAD_BYTES_PER_SECOND = 256 * 1024
_COPIES_MAX = 4
_DUPLICATE = re.compile(rb'"duplicate(?:_of":|":true)')
#: How long each connection is read in turn, in seconds. `select` would take a TLS ticket for a response.
_TURN = 0.01


class Repeatable(bytes):
    """The body of a request whose copies have no effect, even if they arrive after later requests."""


def race(first: Exchange, send_copy: Callable[[Exchange], Exchange], silence: float, deadline: float) -> bytes:
    """Returns the body of the response. `send_copy` gets the latest silent exchange. `deadline` is a monotonic time."""
    waiting, copy_at, may_have_effect = [first], 0.0, False
    outcome: bytes | WindlassError = connection_error(first.node.url, TimeoutError("timed out"))
    try:
        while waiting and (now := time.monotonic()) < deadline:
            if now >= copy_at and len(waiting) <= _COPIES_MAX:
                copy_at = now + silence
                with contextlib.suppress(WindlassError):
                    waiting.append(send_copy(waiting[-1]))
            if (exchange := next((it for it in waiting if it.responds_within(_TURN)), None)) is None:
                continue
            waiting.remove(exchange)
            try:
                if not _DUPLICATE.search(outcome := exchange.read()):
                    break
            except WindlassError as error:
                may_have_effect |= error.effect != "none"
                if not isinstance(outcome, bytes):
                    outcome = error
            if isinstance(outcome, bytes) or not is_outage(outcome):
                # Another copy may have caused the duplicate or the refusal, so its response is awaited briefly.
                copy_at, deadline = math.inf, min(deadline, now + SILENCE)
    finally:
        for exchange in waiting:
            exchange.close()
    if isinstance(outcome, WindlassError):
        raise in_doubt(outcome) if waiting or may_have_effect else outcome
    return outcome
