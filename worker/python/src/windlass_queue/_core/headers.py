"""Decides which headers a new job inherits from the running one."""

from typing import Any

from .options import SUBJECT_HEADER, OutgoingJob
from .rules import with_header
from .running_job import running

_UNIQUE = "windlass-unique"
#: The server refuses a row of an outbox that feeds another namespace than this header names.
_NAMESPACE = "windlass-namespace"


def drop_forwarded_unique(job: OutgoingJob[Any]) -> None:
    """A handler that passes on its headers must not give its own option `unique` to jobs of other kinds."""
    if (value := (job.headers or {}).get(_UNIQUE)) is None:
        return
    jobs = running.get()
    kinds = {it.kind for it in jobs if it.headers.get(_UNIQUE) == value}
    if kinds and (job.kind not in kinds or job.unique is not None):
        job.headers = {name: it for name, it in job.headers.items() if name != _UNIQUE}


def inherit_subject(job: OutgoingJob[Any]) -> None:
    """Gives a job the subject of the running jobs, if they have the same one."""
    if (jobs := running.get()) and job.subject is None and SUBJECT_HEADER not in (job.headers or ()):
        subjects = {it.headers.get(SUBJECT_HEADER) or None for it in jobs}
        job.subject = subjects.pop() if len(subjects) == 1 else None


def with_namespace(body: dict[str, Any], namespace: str) -> dict[str, Any]:
    """Returns the body of an outbox row that names its namespace, unless the job has no room for the header."""
    body = body | {"headers": {name: value for name, value in body.get("headers", {}).items() if name != _NAMESPACE}}
    return with_header(body, _NAMESPACE, namespace) or body
