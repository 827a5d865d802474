"""Takes the jobs of workflows through the enqueue hooks, and adds jobs to batches in bounded memory."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import hashlib
import json
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from ._errors import WindlassError
from ._flows import Flows, Member
from ._headers import drop_forwarded_unique
from ._http import in_thread
from ._options import OutgoingJob, encode_json
from ._outages import persist
from ._submission import BATCH_BYTES_MAX, BATCH_JOBS_MAX, Submission, call_hook
from ._versions import lacks_route

if TYPE_CHECKING:
    from ._app import Windlass
    from ._job import Job

Jobs = Iterable[OutgoingJob[Any]]
AnyJobs = Jobs | AsyncIterable[OutgoingJob[Any]]
#: The kind, queue, group and payload of each job of a request, before the hooks.
Contents = list[list[Any]]

_SORTING_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


class Keys(NamedTuple):
    """The idempotency key of a request."""

    current: str
    #: The key that versions before 0.1.2 used, if it differs. They did not sort the keys of objects.
    released: str | None = None


NextKey = Callable[[Contents], Keys]


def sorted_json(value: object) -> bytes:
    """Encodes equal values as equal bytes, whatever the order of their keys."""
    return _SORTING_ENCODER.encode(value).encode()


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
        super().__init__(app.backend, app._origin, app.before_enqueue, app.after_enqueue)

    def prepare(self, original: OutgoingJob[Any]) -> tuple[OutgoingJob[Any], dict[str, Any]]:
        """Returns a copy of the job as the hooks have changed it, and its body."""
        self._origin.warn_if_foreign(original.kind, original._origin)
        job = dataclasses.replace(original)
        self._unconfirmed[job] = (0, False)
        for hook in self._before:
            call_hook(hook, job)
        drop_forwarded_unique(job)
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

    def __call__(self, contents: Contents) -> Keys:
        current, released = _digest(sorted_json, contents), _digest(encode_json, contents)
        return Keys(self._next(current), None if released == current else self._next(released))

    def _next(self, digest: str) -> str:
        self._seen[digest] += 1
        return hashlib.sha256(f"{self._scope} {digest} {self._seen[digest]}".encode()).hexdigest()


def _digest(encode: Callable[[object], bytes], contents: Contents) -> str:
    return hashlib.sha256(b"".join(map(encode, contents))).hexdigest()


@dataclasses.dataclass
class Addition:
    """One call that adds jobs to a batch, in as many requests as it takes."""

    app: Windlass
    flows: Flows
    workflow: str
    node: str
    #: It is `None` if this addition is the whole batch, so that positions identify the jobs.
    next_key: NextKey | None
    #: The outcome that the `after_enqueue` hooks get.
    handle: object
    #: The job that is going to wait for the batch, if `run_all` has started it.
    parent: Job | None = None

    def __post_init__(self) -> None:
        #: The jobs of the next request, and their size.
        self._jobs: list[OutgoingJob[Any]] = []
        self._contents: Contents = []
        self._size = self._sent_jobs = self._sent_requests = 0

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
        self._contents.append([check_member(job).kind, job.queue, job.group, job.payload])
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
                await in_thread(post)

    @contextlib.contextmanager
    def _request(self) -> Iterator[Callable[[], None]]:
        keys, hooks = self.next_key and self.next_key(self._contents), Hooks(self.app)
        with hooks.reporting_errors():
            members = [Member(job, encode_json(body)) for job, body in map(hooks.prepare, self._jobs)]
            yield partial(self._add_at_position, members) if keys is None else partial(self._add_with, members, keys)
        hooks.confirm(self.handle)
        self._sent_jobs, self._sent_requests = self._sent_jobs + len(members), self._sent_requests + 1
        self._jobs, self._contents, self._size = [], [], 0

    def _add_at_position(self, members: list[Member]) -> None:
        try:
            self._put(members, None, self._sent_jobs)
        except WindlassError as error:
            if not lacks_route(error):
                raise
            self._post_to_old_server(members, f"part-{self._sent_requests}")

    def _add_with(self, members: list[Member], keys: Keys) -> None:
        try:
            if keys.released is not None and self._is_used(keys.released, members[0]):
                return
            try:
                self._add(members, keys.current, None)
            except WindlassError as error:
                self._put_halves(members, keys.current, 0, error)
        except WindlassError as error:
            if not lacks_route(error):
                raise
            self._post_to_old_server(members, keys.released or keys.current)

    def _is_used(self, key: str, member: Member) -> bool:
        """Stores nothing: with an unused key, position 1 would leave a gap, which the server refuses."""
        try:
            self._add([member], key, 1)
        except WindlassError as error:
            if error.code != "conflict":
                raise
            return False
        return True

    def _put(self, members: list[Member], key: str | None, offset: int) -> None:
        try:
            self._add(members, key, offset)
        except WindlassError as error:
            self._put_halves(members, key, offset, error)

    def _put_halves(self, members: list[Member], key: str | None, offset: int, refusal: WindlassError) -> None:
        """The server skips the positions that it has, so another run may split the jobs in another way."""
        middle = _middle(members, refusal)
        self._put(members[:middle], key, offset)
        self._put(members[middle:], key, offset + middle)

    def _post_to_old_server(self, members: list[Member], key: str) -> None:
        try:
            self._add(members, key, None)
        except WindlassError as error:
            middle = _middle(members, error)
            self._post_to_old_server(members[:middle], f"{key}a")
            self._post_to_old_server(members[middle:], f"{key}b")

    def _add(self, members: list[Member], key: str | None, offset: int | None) -> None:
        add = partial(self.flows.add, self.workflow, self.node, members, key, offset)
        if self.parent is None:
            add()
        else:
            persist(self.parent, add)


def _middle(members: list[Member], refusal: WindlassError) -> int:
    """Returns where to split a request that is too large for a proxy or a length limit. Raises any other refusal."""
    if refusal.status != 413 or len(members) == 1:
        raise refusal
    return len(members) // 2


def _iterable(jobs: Jobs) -> Jobs:
    if not isinstance(jobs, Iterable):
        raise TypeError(f"expected a list or iterator of jobs, such as [send.job(...)], not {type(jobs).__name__}")
    return jobs
