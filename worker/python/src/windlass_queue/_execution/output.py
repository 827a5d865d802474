"""Encodes the output and progress of a handler. A wrong value is logged, and never fails the job."""

from functools import partial

import pydantic

from .._core import RunningJob, encode_json, safe_text, warn_once, with_member
from .._steps import Scope, encode_or_convert
from .._values import codec_for

#: The server's limits for a value of output, and for the message and the data of a progress report.
_VALUE_BYTES_MAX, _MESSAGE_BYTES_MAX, _DATA_BYTES_MAX = 64 * 1024, 512, 1024


def emit(job: RunningJob, scope: Scope | None, value: object) -> None:
    source = scope.record_output() if scope else {}
    # Output of a step is sent even after the handler has returned. A step in a thread can outlast a cancelled
    # handler and still be saved, and its output must then be complete.
    if source is not None and ("step" in source or not job.has_returned):
        data = _encode(job, value, _VALUE_BYTES_MAX, "%s: a value of emit is dropped: %s")
        job.flows.emit(job, data and with_member(source, b"value", data))


def report_progress(job: RunningJob, percent: float, message: str, data: object) -> None:
    try:
        percent = int(min(max(percent, 0), 100))
    except (TypeError, ValueError):
        percent = 0
    report = {"percent": percent, "message": safe_text(message).encode()[:_MESSAGE_BYTES_MAX].decode(errors="ignore")}
    encoded = None if data is None else _encode(job, data, _DATA_BYTES_MAX, "%s: the data of progress is left out: %s")
    job.send_output(b'{"progress":%b}' % (with_member(report, b"data", encoded) if encoded else encode_json(report)))


def _to_json(value: object) -> bytes:
    return encode_json(value if type(value) is str else codec_for(value, False).encode(value))


def _encode(job: RunningJob, value: object, bytes_max: int, warning: str) -> bytes | None:
    try:
        if isinstance(value, pydantic.BaseModel):
            value = value.model_dump(mode="json", by_alias=True)  # A browser cannot restore the defaults.
        warn = partial(warn_once, job.kind, "%s: a value of emit or progress was converted: %s")
        data: bytes = encode_or_convert(value, _to_json, _to_json, warn)
        if len(data) <= bytes_max:
            return data
        problem = f"it has {len(data)} bytes, and the limit is {bytes_max}"
    except Exception as error:  # noqa: BLE001  A custom serialiser can raise anything.
        problem = safe_text(error)
    warn_once(job.kind, warning, problem)
    return None
