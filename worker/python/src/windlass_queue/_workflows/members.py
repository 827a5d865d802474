"""Takes the jobs of workflows through the enqueue hooks, and adds jobs to batches in bounded memory."""

import collections
import contextlib
import dataclasses
import hashlib
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from .._client import BATCH_BYTES_MAX, BATCH_JOBS_MAX, Client, Submission, halves
from .._core import (
    GROUP_HEADER,
    Flows,
    Member,
    OutgoingJob,
    RunningJob,
    check_job,
    encode_json,
    offload,
    running,
    sorted_json,
)
from .._errors import WindlassError, ignoring
from .._transport import persist

Jobs = Iterable[OutgoingJob[Any]]
AnyJobs = Jobs | AsyncIterable[OutgoingJob[Any]]
#: The kind, queue, group and payload of each job of a request, before the hooks.
Contents = list[list[Any]]


class Keys(NamedTuple):
    """The idempotency key of a request."""

    current: str
    #: The key that versions before 0.1.2 used, if it differs. They did not sort the keys of objects.
    released: str | None = None


NextKey = Callable[[Contents], Keys]


def check_member(job: object) -> OutgoingJob[Any]:
    """Returns the job if it can be part of a workflow."""
    job = check_job(job)
    for option in ("id", "idempotency_key", "unique"):
        if getattr(job, option) is not None:
            advice = f"remove it with using({option}=None); the workflow's name prevents duplicates"
            raise ValueError(f"{job.kind} has the option {option}, which a job of a workflow cannot have; {advice}")
    if job.tx is not None and job.tx is not False:
        raise ValueError(f"{job.kind} has the option tx, but a workflow cannot be part of a transaction")
    return job


class Hooks(Submission):
    """The hooks and spans of the jobs in one request. These jobs get their ids from the server."""

    def prepare(self, original: OutgoingJob[Any]) -> tuple[OutgoingJob[Any], dict[str, Any]]:
        """Returns a copy of the job as the hooks have changed it, and its body."""
        self._run_hooks(job := original._copy())
        body = check_member(job)._body()
        body = self._trace(job) or body
        if job._declines_group and GROUP_HEADER not in body.get("headers", ()):
            body.setdefault("group", "")
        return job, body


class ContentKeys:
    """Derives keys from the jobs themselves, so that a repeated run adds nothing twice.

    A mere count would lose jobs: a run that skips finished work would give its first addition a key that is known.
    """

    def __init__(self, scope: str) -> None:
        self._scope = scope
        self._seen: collections.Counter[str] = collections.Counter()

    def __call__(self, contents: Contents) -> Keys:
        current = released = _digest(sorted_json, contents)
        # An earlier run of the job may have used the unsorted keys.
        if running.get():
            released = _digest(encode_json, contents)
        return Keys(self._next(current), None if released == current else self._next(released))

    def _next(self, digest: str) -> str:
        self._seen[digest] += 1
        return hashlib.sha256(f"{self._scope} {digest} {self._seen[digest]}".encode()).hexdigest()


def _digest(encode: Callable[[object], bytes], contents: Contents) -> str:
    return hashlib.sha256(b"".join(map(encode, contents))).hexdigest()


@dataclasses.dataclass
class Addition:
    """One call that adds jobs to a batch, in as many requests as it takes."""

    app: Client
    flows: Flows
    workflow: str
    node: str
    #: It is `None` if this addition is the whole batch, so that positions identify the jobs.
    next_key: NextKey | None
    #: The outcome that the `after_enqueue` hooks get.
    handle: object
    #: The job that is going to wait for the batch, if `run_all` has started it.
    parent: RunningJob | None = None

    def __post_init__(self) -> None:
        #: The jobs of the next request, and their size.
        self._jobs: list[OutgoingJob[Any]] = []
        self._contents: Contents = []
        self._size = self._sent_jobs = 0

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
        self._contents.append([check_member(job).kind, job.queue, job.group, job._passed()])
        self._jobs.append(job)
        self._size += len(encode_json(self._contents[-1]))
        return len(self._jobs) >= BATCH_JOBS_MAX or self._size >= BATCH_BYTES_MAX

    def _flush(self) -> None:
        if self._jobs:
            with self._request() as post:
                post()

    async def _aflush(self) -> None:
        if self._jobs:
            with self._request() as post:
                await offload(post)

    @contextlib.contextmanager
    def _request(self) -> Iterator[Callable[[], None]]:
        keys, hooks = self.next_key and self.next_key(self._contents), Hooks(self.app)
        with hooks:
            members = [Member(job, encode_json(body)) for job, body in map(hooks.prepare, self._jobs)]
            yield partial(self._post, members, keys)
        hooks.notify_all(self.handle)
        self._sent_jobs += len(members)
        self._jobs, self._contents, self._size = [], [], 0

    def _post(self, members: list[Member], keys: Keys | None) -> None:
        if keys is None:
            self._put(members, None, self._sent_jobs)
        elif keys.released is None or not self._is_used(keys.released, members[0]):
            self._put(members, keys.current, None)

    def _is_used(self, key: str, member: Member) -> bool:
        """Stores nothing: with an unused key, position 1 would leave a gap, which the server refuses."""
        with ignoring("conflict"):
            self._add([member], key, 1)
            return True
        return False

    def _put(self, members: list[Member], key: str | None, offset: int | None) -> None:
        """The server skips the positions that it has, so another run may split the jobs in another way."""
        try:
            self._add(members, key, offset)
        except WindlassError as error:
            first, second = halves(members, error)
            self._put(first, key, offset or 0)
            self._put(second, key, (offset or 0) + len(first))

    def _add(self, members: list[Member], key: str | None, offset: int | None) -> None:
        add = partial(self.flows.add, self.workflow, self.node, members, key, offset)
        if self.parent is None:
            add()
        else:
            persist(self.parent, add)


def _iterable(jobs: Jobs) -> Jobs:
    if not isinstance(jobs, Iterable):
        raise TypeError(f"expected a list or iterator of jobs, such as [send.job(...)], not {type(jobs).__name__}")
    return jobs
