"""Corrects the headers that a new job may have inherited from the running one."""

from __future__ import annotations

from typing import Any

from ._options import OutgoingJob, encode_json
from ._rules import check_body
from ._running import running

_UNIQUE = "windlass-unique"
#: The server refuses a row of an outbox that feeds another namespace than this header names.
_NAMESPACE = "windlass-namespace"


def drop_forwarded_unique(job: OutgoingJob[Any]) -> None:
    """A handler that passes on its headers must not give its own option `unique` to jobs of other kinds."""
    if (value := (job.headers or {}).get(_UNIQUE)) is None:
        return
    jobs, _ = running.get(((), False))
    kinds = {it.kind for it in jobs if it.headers.get(_UNIQUE) == value}
    if kinds and (job.kind not in kinds or job.unique is not None):
        job.headers = {name: it for name, it in job.headers.items() if name != _UNIQUE}


def with_namespace(body: dict[str, Any], namespace: str) -> dict[str, Any]:
    """Returns the body of an outbox row that names its namespace, unless the job has no room for the header."""
    headers = {name: value for name, value in body.get("headers", {}).items() if name != _NAMESPACE}
    marked = headers | {_NAMESPACE: namespace}
    # The server stores the option `unique` as a header, and counts its size.
    counted = dict(body, headers=marked)
    if (unique := counted.pop("unique", None)) is not None:
        counted["headers"] = marked | {_UNIQUE: encode_json(unique).decode()}
    try:
        check_body(counted)
    except ValueError:
        return body | {"headers": headers}
    return body | {"headers": marked}
