"""Defines the destination of outgoing jobs. It is a server, unless a test has redirected the process."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from ._errors import WindlassError
from ._http import Connection, in_thread, query, segment
from ._options import OutgoingJob
from ._transaction import CustomTransaction, ainsert, insert


class Prepared(NamedTuple):
    """A job that has passed the hooks and has an id."""

    job: OutgoingJob[Any]
    id: str
    #: The encoded body of `POST /jobs` or `POST /messages/{topic}`, with the id.
    data: bytes


class Receipt(NamedTuple):
    """A backend's confirmation of one job or message."""

    id: str
    duplicate: bool = False
    #: The number of queues that received a message, if it is known.
    queues: int | None = None
    #: Whether the job reaches the server only after a commit.
    deferred: bool = False


class Backend(Protocol):
    """Stores jobs. A batch is one message, or jobs with the same queue and the same `tx`."""

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]: ...

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]: ...

    def get(self, id: str, queue: str | None, wait: float | None = None) -> dict[str, Any] | None:
        """Returns a job as the HTTP API does, or raises `WindlassError` with the code `not_found`.

        With `wait`, returns the job once it has ended, or `None` after that many seconds.
        """

    def cancel(self, id: str, queue: str) -> None: ...


class Server(Connection):
    """The backend that sends jobs to a Windlass server."""

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        tx = batch[0].job.tx
        if tx is None:
            return self._post(batch, None)
        if isinstance(tx, CustomTransaction):
            tx.defer(lambda: self._post(batch, None))
        else:
            insert(tx, (prepared.job for prepared in batch))
        return [Receipt(prepared.id, deferred=True) for prepared in batch]

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        tx = batch[0].job.tx
        if tx is None:
            return await in_thread(self._post, batch, time.monotonic())
        if isinstance(tx, CustomTransaction):
            return self.enqueue(batch)
        await ainsert(tx, (prepared.job for prepared in batch))
        return [Receipt(prepared.id, deferred=True) for prepared in batch]

    def _post(self, batch: Sequence[Prepared], since: float | None) -> list[Receipt]:
        job, _, data = batch[0]
        if job.topic is not None:
            options = query(exchange=job.exchange, must_route="true" if job.must_route else None)
            message = self.request("POST", f"/messages/{segment(job.topic)}{options}", data, since=since)
            return [Receipt(message["id"], queues=message["queues"])]
        if len(batch) == 1:
            entries = [self.request("POST", "/jobs", data, since=since)]
        else:
            data = b'{"jobs":[%b]}' % b",".join(prepared.data for prepared in batch)
            entries = self.request("POST", "/jobs/batch", data, since=since)["jobs"]
        return [Receipt(entry["id"], "duplicate_of" in entry) for entry in entries]

    def get(self, id: str, queue: str | None, wait: float | None = None) -> dict[str, Any] | None:
        path = f"/jobs/{segment(id)}"
        path += query(queue=queue) if wait is None else f"/wait{query(queue=queue, timeout_ms=int(wait * 1000))}"
        try:
            job: dict[str, Any] = self.request("GET", path, wait=wait or 0)
        except WindlassError as error:
            if error.code == "timeout":
                return None
            raise
        return job

    def cancel(self, id: str, queue: str) -> None:
        self.request("POST", f"/jobs/{segment(id)}/cancel{query(queue=queue)}")


_redirects: list[Backend] = []


@contextlib.contextmanager
def redirect(backend: Backend) -> Iterator[None]:
    """Makes every `Windlass` of the process use `backend`, in all threads."""
    _redirects.append(backend)
    try:
        yield
    finally:
        _redirects.remove(backend)


def redirected() -> Backend | None:
    """Returns the backend of the innermost `redirect`."""
    return _redirects[-1] if _redirects else None
