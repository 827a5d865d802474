"""Converts failed connections and error responses to exceptions."""

import json
import math
import ssl

from .._classification import OUTAGE_STATUSES, classify
from .._errors import QueueFull, StoreFull, Unreachable, WindlassError

_AUTHORITY_ADVICE = "for a private certificate authority, name its file in WINDLASS_TLS_CA"
#: The advice for other causes, by OpenSSL's code: not yet valid, expired, and another host name or IP address.
_CERTIFICATE_ADVICE = {
    9: "check the clock of this machine",
    10: "renew it, or check the clock of this machine",
    **dict.fromkeys((62, 64), "use a name or address that the certificate lists"),
}


class ConnectError(OSError):
    """No connection was made, so nothing of the request was sent. The reason is in `__cause__`."""


def connection_error(url: str, error: OSError) -> WindlassError:
    if isinstance(cause := error.__cause__, ssl.SSLCertVerificationError):
        advice = _CERTIFICATE_ADVICE.get(cause.verify_code, _AUTHORITY_ADVICE)
        return WindlassError(f"the certificate of {url} is not trusted ({cause.verify_message}); {advice}", "tls")
    failure = Unreachable(f"cannot reach the server at {url}: {str(error) or type(error).__name__}", "unreachable")
    if isinstance(error, ConnectError):
        failure.effect = "none"
    return failure


def response_error(url: str, status: int, data: bytes, after: bytes | None = None) -> WindlassError:
    """`after` is the header `Retry-After`. A frame has no headers, so the delay is then rounded as the server does."""
    retry_after = float(after) if after and after.isdigit() else None
    try:
        problem = json.loads(data)
        code, detail = str(problem["code"]), str(problem["detail"])
        if after is None and type(milliseconds := problem.get("retry_after_ms")) is int:
            retry_after = float(max(math.ceil(milliseconds / 1000), 1))
        if code == "queue_full":
            return QueueFull(detail, problem["queue"], problem["limit"], problem["max"], retry_after)
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
        text = data[:200].decode(errors="replace").strip()
        code, detail, problem = "http", f"{url} responded with status {status}: {text}", {}
    # An unknown route must not be taken for a missing job.
    if problem.get("reason") == "unknown_route":
        code, detail = "unsupported", f"{detail}; check the URL and the version of the server"
    if status == 401:
        detail += " (the token is read from WINDLASS_ACCESS_TOKEN or WINDLASS_ACCESS_TOKEN_FILE)"
    # The code `timeout` is the regular response to a wait for a job that has not ended.
    is_unreachable = status in OUTAGE_STATUSES and code != "timeout"
    error_type = (StoreFull if code == "store_full" else Unreachable) if is_unreachable else WindlassError
    error = error_type(detail, code, status, retry_after)
    error.reason, error.effect, error.retry = classify(code, status, problem)
    return error
