"""Defines the objects that `@jobs.job` and `@jobs.many` return."""

import copy
import dataclasses
import functools
import uuid
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, ClassVar, Generic, Protocol, overload

from typing_extensions import ParamSpec, Self, TypeVar, Unpack

from .._core import (
    DEFAULT_QUEUE,
    CeleryHints,
    Options,
    OutgoingJob,
    Randomised,
    Unique,
    Unset,
    check_string,
    check_unique_paths,
    in_thread,
    must_be_awaited,
    normalized_paths,
    queue_name,
    refuse_tx,
    refuse_unknown,
)
from .._quantities import names
from .._transactions import Row, framework, wait_for_inserts
from .._values import Encoded, MessageSignature, Signature, hook_signature
from .backend import Receipt
from .client import Client
from .handle import Handle
from .key_handle import KeyHandle, still_in_outbox
from .submission import Submission, Template

P = ParamSpec("P")
Item = TypeVar("Item")
F = TypeVar("F", bound=Callable[..., Any])
#: The result of a job.
R = TypeVar("R")
#: The value that a direct call returns. It is a coroutine for an `async def`.
Returned = TypeVar("Returned", default=Any)


#: The options that are immutable and need no check at the time of an enqueue.
_CONSTANT_OPTIONS = Options.__optional_keys__ - {"headers", "needs", "run_at", "tags", "tx", "unique"}


class Enqueueable(CeleryHints, Generic[P, R]):
    """The methods that all job types have. This is the base class of `JobType` and `ManyJobType`.

    A job type also has the attributes `kind`, `queue`, `aliases`, `function` and `app`, which is its `Windlass`.
    """

    _instead: ClassVar = {
        "delay": "enqueue(...)",
        "apply_async": "using(delay=..., queue=...).enqueue(...)",
        "s": "job(...)",
        "call": "job(...)",
        "AsyncResult": "handle(id)",
    }
    aliases: Sequence[str] = ()

    def __init__(
        self, app: Client, function: Callable[..., Any], signature: Signature, kind: str, options: Mapping[str, Any]
    ) -> None:
        functools.update_wrapper(self, function, updated=())  # type: ignore[arg-type]
        # It is a `Windlass`, which this module cannot name without an import cycle.
        self.app: Any = app
        self.function, self.kind = function, kind
        self._signature = signature
        self._set_options(options)

    def __repr__(self) -> str:
        return f"<job type {self.kind} in the queue {self.queue}>"

    def __reduce__(self) -> str:
        """Pickles the job type by its name, like the function that it replaces, for example for a process pool."""
        return self.function.__qualname__

    def __copy__(self) -> Self:
        # Because of `__reduce__`, `copy.copy` would otherwise return the same object.
        other = object.__new__(type(self))
        vars(other).update(vars(self))
        return other

    def _set_options(self, options: Mapping[str, Any]) -> None:
        self._options, self._normalized = options, normalized_paths(options)
        self.queue: str = queue_name(options.get("queue", DEFAULT_QUEUE))
        self._declines_group = options.get("group", "") is None
        # Report a wrong value where it was written, and not at the first enqueue.
        job = self._job_with(None)
        job.queue = self.queue
        template = Template(job)
        is_constant = all(
            name in _CONSTANT_OPTIONS or (name, value) == ("headers", {}) for name, value in options.items()
        )
        self._template = template if is_constant else None
        if options.get("unique") and not isinstance(self._signature, MessageSignature):
            for path in names(options["unique"].by):
                if path.partition(".")[0] not in self._signature.parameters:
                    known = ", ".join(self._signature.parameters) or "none"
                    raise ValueError(f"the unique path {path!r} must begin with a parameter of {self.kind}: {known}")

    def using(self, **options: Unpack[Options]) -> Self:
        """Returns this job type with other `Options`. `headers` and `unique` are merged, and the others are replaced.

        ```python
        async def after_payment(order: int) -> None:
            receipt = send_receipt.using(group="acme", idempotency_key=f"receipt-{order}")
            await receipt.aenqueue(order, to="ada@example.org")
        ```
        """
        refuse_unknown(options, Options)
        merged = {**self._options, **options}
        merged["headers"] = {**self._options.get("headers", {}), **options.get("headers", {})}
        for given, replaced in (("run_at", "delay"), ("delay", "run_at")):
            if options.get(given) is not None and replaced not in options:
                merged.pop(replaced, None)
        if isinstance(unique := options.get("unique"), Unique) and (earlier := self._options.get("unique")):
            merged["unique"] = unique._over(earlier)
        changed = copy.copy(self)
        changed._set_options(merged)
        return changed

    def job(self, /, *args: P.args, **kwargs: P.kwargs) -> OutgoingJob[R]:
        """Checks the arguments and returns a job for `enqueue_many`, `schedule`, `chain`, a batch or `run_all`."""
        return self._job_with(*self._signature.encode_arguments(args, kwargs, self._normalized))

    def _job_with(self, payload: Any, unset: Unset = (), randomised: Randomised = ()) -> OutgoingJob[R]:
        decode, origin = self._signature.decode_result, self.app._origin
        return OutgoingJob(
            self.kind,
            payload,
            decode_result=decode,
            aliases=self.aliases,
            _origin=origin,
            _declines_group=self._declines_group,
            _unset=unset,
            _randomised=randomised,
            **self._options,
        )

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Enqueues a job with the function's arguments, and returns its `Handle` once the server has stored it.

        With the option `tx`, it returns once the row is inserted. It raises:

        - `TypeError` or `ValueError` for invalid arguments or options. A `TypeError` for an argument names the field.
        - `QueueFull` at a length limit.
        - `StoreFull` at a quota or on a low disk.
        - `Unreachable` after the timeout of the `Windlass`, 5 s by default. The job may or may not exist.
        - `WindlassError` for another refusal, such as the codes `idempotency_key_reused` and `own_unique_key`.
        """
        encoded = self._signature.encode_arguments(args, kwargs, self._normalized)
        if self._template and (receipt := self._template.send(self.app, self.kind, encoded)):
            return self._confirmed(self._template, receipt)
        handle: Handle[R] = self.app.enqueue_many([self._job_with(*encoded)])[0]
        return handle

    @must_be_awaited
    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R]:
        """Like `enqueue`, without blocking the event loop."""
        try:
            encoded = self._signature.encode_arguments(args, kwargs, self._normalized)
        except Exception:
            await wait_for_inserts([self._options.get("tx")])
            raise
        if self._template and (receipt := await self._template.asend(self.app, self.kind, encoded)):
            return self._confirmed(self._template, receipt)
        handle: Handle[R] = (await self.app.aenqueue_many([self._job_with(*encoded)]))[0]
        return handle

    def row(self, /, *args: P.args, **kwargs: P.kwargs) -> Row:
        """Returns a job as a `Row` of the outbox, for a database driver that `tx` does not accept.

        It runs the enqueue hooks. Insert the row in your own transaction.
        """
        return Submission(self.app).row(self.job(*args, **kwargs))

    def handle(self, id: str | uuid.UUID) -> Handle[R]:
        """Returns the handle of a job that was enqueued earlier, in whichever queue it is. It sends no request.

        The handle looks in this job type's queue first. In other queues it finds only jobs of this kind and its
        aliases.
        """
        return self._handle(str(id).strip())._anywhere()

    def by_idempotency_key(self, key: str) -> Handle[R]:
        """Returns the handle of the job that was enqueued in this queue with this key. It sends no request."""
        if key is None:
            raise TypeError("the idempotency key must not be None")
        return self.handle(OutgoingJob(self.kind, None, queue=self.queue, idempotency_key=key)._choose_id())

    def by_key(self, *key: object) -> KeyHandle:
        """Returns a `KeyHandle`, which signals the job that holds a unique key. It sends no request.

        `key` is the text of `Unique(key=...)`. If the job type has `Unique(by=[...])`, pass the value of each of those
        parameters instead, as in `reindex.by_key(7)`. Any other unique key that is computed from the payload raises
        `TypeError`; use `find` for it.
        """
        unique, parameters = self._options.get("unique"), self._signature.parameters.keys()
        by = names(unique.by) if unique else []
        if unique == Unique() or (by and (isinstance(self._signature, MessageSignature) or not {*by} <= parameters)):
            problem = f"the unique key of {self.kind} is computed from the payload, and not from single parameters"
            raise TypeError(f"{problem}; use find(...), or enqueue the job with Unique(key=...)")
        if len(key) != max(len(by), 1):
            raise TypeError(
                f"by_key of {self.kind} takes {', '.join(by) or 'the unique key'}, but got {len(key)} values"
            )
        if not (unique and by):
            return KeyHandle(self.app, self._lookup_by_key(key[0], "by_key"))
        encoded = self._signature.encode_part(dict(zip(by, key, strict=True)), parameters - {*by}, self._normalized)
        return KeyHandle(self.app, self._lookup_with(unique, encoded, "by_key"))

    def on_failure(self, function: F, /) -> F:
        """Declares a function that runs as a job whenever a job of this type becomes dead, cancelled or expired.

        ```python
        from windlass_queue import current_job

        @send_receipt.on_failure
        def report_missing_receipt(order: int) -> None:
            print(order, current_job().ended)
        ```

        The *hook* has the kind `KIND.failed`, and is in the job's queue. It has steps, the default attempts and no
        group. It runs after a compensation, and also for a job that has never started. `terminate` and `delete` start
        no hook. It applies once a worker has started or `Windlass.apply` has run.

        The function may take any of the job's parameters, with its own annotations, and only those are validated. A
        hook that must also run for an invalid payload takes none, and reads `Job.payload`. For `@jobs.many`, it takes
        one item or nothing.
        """
        signature = hook_signature(function, self._signature)
        self.app._declare_hook(
            [self.kind, *self.aliases], self.queue, function, signature.decode_arguments, lambda: signature.payload
        )
        return function

    def find(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R] | None:
        """Returns the job that holds the unique key that these arguments would have, or `None`.

        ```python
        def reindex_now(shop: int) -> bool:
            if handle := reindex.find(shop):
                handle.update(delay=0, priority=10)  # or handle.cancel()
            return handle is not None
        ```

        No enqueue hook runs, so if a hook changes the queue or the unique key, pass the final values to `using`. Raises
        `TypeError` without the option `unique`, and `ValueError` with the option `tx`.

        With Django's option `outbox`, it waits up to 1 s for the server to take the committed rows of its queue, and
        raises `WindlassError` if one is left and it finds no job. That needs the right to read the table, and the
        isolation level `READ COMMITTED`.
        """
        return self._find(self._lookup(args, kwargs))

    async def afind(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[R] | None:
        """Like `find`, without blocking the event loop."""
        return await self._afind(self._lookup(args, kwargs))

    def find_by_key(self, key: str) -> Handle[R] | None:
        """Like `find`, for a job that was enqueued with `Unique(key=key)`."""
        return self._find(self._lookup_by_key(key))

    async def afind_by_key(self, key: str) -> Handle[R] | None:
        """Like `find_by_key`, without blocking the event loop."""
        return await self._afind(self._lookup_by_key(key))

    def _lookup(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        if (unique := self._options.get("unique")) is None:
            raise TypeError(f"{self.kind} has no unique key; set the option unique, or use find_by_key")
        return self._lookup_with(unique, self._signature.encode_arguments(args, kwargs, self._normalized))

    def _lookup_by_key(self, key: object, method: str = "find") -> dict[str, Any]:
        unique, key = self._options.get("unique") or Unique(), check_string("the unique key", key)
        return self._lookup_with(dataclasses.replace(unique, key=key, by=(), normalize=False), Encoded(None), method)

    def _lookup_with(self, unique: Unique, encoded: Encoded, method: str = "find") -> dict[str, Any]:
        """Returns the body of `POST /jobs/find`."""
        refuse_tx(self._options.get("tx"), method)
        payload, unset, randomised = encoded
        body = OutgoingJob(
            self.kind, payload, queue=self.queue, unique=unique, _unset=unset, _randomised=randomised
        )._body()
        body.pop("headers", None)
        check_unique_paths(names(unique.by), body["payload"])
        return body

    def _find(self, lookup: dict[str, Any]) -> Handle[R] | None:
        has_row = framework.current.wait_for_outbox(self.queue)
        return self._found(self.app._backend.find(lookup), has_row)

    async def _afind(self, lookup: dict[str, Any]) -> Handle[R] | None:
        has_row = await framework.current.await_outbox(self.queue)
        return self._found(await in_thread(self.app._backend.find, lookup), has_row)

    def _found(self, id: str | None, has_row: bool | None) -> Handle[R] | None:
        if id is None and has_row:
            raise still_in_outbox(self.queue)
        return None if id is None else self._handle(id)

    def _confirmed(self, template: Template, receipt: Receipt) -> Handle[R]:
        # The server can know a generated id only from an earlier try of this same request.
        is_chosen = template.job.id is not None or template.job.idempotency_key is not None
        handle = self._handle(receipt.id, duplicate=receipt.duplicate and is_chosen)
        if (error := receipt.error_for(template.job)) is not None:
            error.handle = handle
            raise error
        return handle

    def _handle(self, id: str, *, duplicate: bool = False) -> Handle[R]:
        app, decode, kinds = self.app, self._signature.decode_result, (self.kind, *self.aliases)
        return Handle(id, self.queue, duplicate, app._backend, decode, kinds, _strict=app.strict_values)


class JobType(Enqueueable[P, R], Generic[P, R, Returned]):
    """A function that can be enqueued, as `Windlass.job` returns it. Calling it runs the function directly.

    `Enqueueable` describes its methods, such as `enqueue`, `using`, `job`, `handle`, `find`, `by_key` and `on_failure`.
    """

    function: Callable[P, Returned]
    """The function without the decorator."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Returned:
        return self.function(*args, **kwargs)


class ManyJobType(Enqueueable[[Item], R], Generic[Item, R, Returned]):
    """A function for many jobs, as `Windlass.many` returns it. Calling it with a list runs the function directly.

    `Enqueueable` describes its methods. `enqueue` and `job` take one item.
    """

    function: Callable[[list[Item]], Returned]
    """The function without the decorator."""

    def __call__(self, items: list[Item], /) -> Returned:
        return self.function(items)


class JobDecorator(Protocol):
    """The type of `jobs.job(...)`."""

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> JobType[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> JobType[P, R, R]: ...


#: The return type of a handler for many jobs: a result or an exception for each job.
Outcomes = Sequence[R | Exception]


class ManyDecorator(Protocol):
    """The type of `jobs.many(...)`."""

    @overload
    def __call__(  # type: ignore[overload-overlap]
        self, function: Callable[[list[Item]], Coroutine[Any, Any, None]], /
    ) -> ManyJobType[Item, None, Coroutine[Any, Any, None]]: ...
    @overload
    def __call__(
        self, function: Callable[[list[Item]], Coroutine[Any, Any, Outcomes[R] | None]], /
    ) -> ManyJobType[Item, R, Coroutine[Any, Any, Outcomes[R]]]: ...
    @overload
    def __call__(self, function: Callable[[list[Item]], None], /) -> ManyJobType[Item, None, None]: ...  # type: ignore[overload-overlap]
    @overload
    def __call__(
        self, function: Callable[[list[Item]], Outcomes[R] | None], /
    ) -> ManyJobType[Item, R, Outcomes[R]]: ...
