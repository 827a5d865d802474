"""Takes the jobs of workflows through the enqueue hooks, and adds jobs to batches in bounded memory."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import hashlib
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from ._errors import WindlassError
from ._flows import Flows, Member
from ._http import in_thread
from ._options import OutgoingJob, encode_json
from ._outages import persist
from ._submission import BATCH_BYTES_MAX, BATCH_JOBS_MAX, Submission, call_hook

if TYPE_CHECKING:
    from ._app import Windlass
    from ._job import Job

Jobs = Iterable[OutgoingJob[Any]]
AnyJobs = Jobs | AsyncIterable[OutgoingJob[Any]]
#: Returns the idempotency key of the next addition from the digest of its jobs.
NextKey = Callable[[str], str]


def check_member(job: object) -> OutgoingJob[Any]:
    """Returns the job if it can be part of a workflow."""
    if not isinstance(job, OutgoingJob):
        raise TypeError(f"expected a job such as send_email.job(...), not {type(job).__name__}")
    for option in ("id", "idempotency_key", "unique"):
        if getattr(job, option) is not None:
            advice = f"remove it with using({option}=None); the workflow's name prevents duplicates"
            raise ValueError(f"{job.kind} has the option {option}, which a job of a workflow cannot have; {advice}")
    if job.tx is not None and job.tx is not False:
        raise ValueError(f"{job.kind} has the option tx, but a workflow cannot be part of a transaction")
    return job


class Hooks(Submission):
    """The hooks and spans of the jobs in one request. These jobs get their ids from the server."""

    def __init__(self, app: Windlass) -> None:
        super().__init__(app.backend, app.before_enqueue, app.after_enqueue)

    def prepare(self, original: OutgoingJob[Any]) -> tuple[OutgoingJob[Any], dict[str, Any]]:
        """Returns a copy of the job as the hooks have changed it, and its body."""
        job = dataclasses.replace(original)
        self._unconfirmed[job] = (0, False)
        for hook in self._before:
            call_hook(hook, job)
        body = check_member(job).body()
        return job, self._trace(job) or body

    def confirm(self, outcome: object) -> None:
        """Passes the workflow's handle or an exception to the `after_enqueue` hooks."""
        for job in self._unconfirmed:
            self._notify(job, outcome)

    @contextlib.contextmanager
    def reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.confirm(error)
            raise


class ContentKeys:
    """Derives keys from the jobs themselves, so that a repeated run adds nothing twice.

    A mere count would lose jobs: a run that skips finished work would give its first addition a key that is known.
    """

    def __init__(self, scope: str) -> None:
        self._scope = scope
        self._seen: collections.Counter[str] = collections.Counter()

    def __call__(self, digest: str) -> str:
        self._seen[digest] += 1
        return hashlib.sha256(f"{self._scope} {digest} {self._seen[digest]}".encode()).hexdigest()


@dataclasses.dataclass
class Addition:
    """One call that adds jobs to a batch, in as many requests as it takes."""

    app: Windlass
    flows: Flows
    workflow: str
    node: str
    next_key: NextKey
    #: The outcome that the `after_enqueue` hooks get.
    handle: object
    #: The job that is going to wait for the batch, if `run_all` has started it.
    parent: Job | None = None

    def __post_init__(self) -> None:
        self._jobs: list[OutgoingJob[Any]] = []
        self._size, self._digest = 0, hashlib.sha256()

    def send(self, jobs: Jobs) -> None:
        for job in _iterable(jobs):
            if self._gather(job):
                self._flush()
        self._flush()

    async def asend(self, jobs: AnyJobs) -> None:
        if isinstance(jobs, AsyncIterable):
            async for job in jobs:
                if self._gather(job):
                    await self._aflush()
        else:
            for job in _iterable(jobs):
                if self._gather(job):
                    await self._aflush()
        await self._aflush()

    def _gather(self, job: OutgoingJob[Any]) -> bool:
        """Returns whether a request is full. It ignores what hooks add, so that every run has the same requests."""
        data = encode_json([check_member(job).kind, job.queue, job.group, job.payload])
        self._jobs.append(job)
        self._size += len(data)
        self._digest.update(data)
        return len(self._jobs) >= BATCH_JOBS_MAX or self._size >= BATCH_BYTES_MAX

    def _flush(self) -> None:
        with self._request() as (members, key):
            self._post(members, key)

    async def _aflush(self) -> None:
        with self._request() as (members, key):
            await in_thread(self._post, members, key)

    @contextlib.contextmanager
    def _request(self) -> Iterator[tuple[list[Member], str]]:
        hooks = Hooks(self.app)
        with hooks.reporting_errors():
            members = [Member(job, encode_json(body)) for job, body in map(hooks.prepare, self._jobs)]
            yield members, self.next_key(self._digest.hexdigest()) if members else ""
        hooks.confirm(self.handle)
        self.__post_init__()

    def _post(self, members: list[Member], key: str) -> None:
        if not members:
            return
        add = partial(self.flows.add, self.workflow, self.node, members, key)
        try:
            if self.parent is None:
                add()
            else:
                persist(self.parent, add)
        except WindlassError as error:
            # The request is too large for a proxy or for a queue's length limit, so it would never be accepted.
            if error.status != 413 or len(members) == 1:
                raise
            middle = len(members) // 2
            self._post(members[:middle], f"{key}a")
            self._post(members[middle:], f"{key}b")


def _iterable(jobs: Jobs) -> Jobs:
    if not isinstance(jobs, Iterable):
        raise TypeError(f"expected a list or iterator of jobs, such as [send.job(...)], not {type(jobs).__name__}")
    return jobs
