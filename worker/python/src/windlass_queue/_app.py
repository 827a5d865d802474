"""Defines `Windlass`, which holds an application's job types, declarations and connection."""

from __future__ import annotations

import functools
import os
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, ClassVar, Literal, ParamSpec, TypeVar, overload

from typing_extensions import Unpack

from ._client import (
    AfterEnqueue,
    Backend,
    BeforeEnqueue,
    BulkAct,
    Enqueueable,
    Erasure,
    ForeignTask,
    Handle,
    JobDecorator,
    JobType,
    ListedJob,
    ManyDecorator,
    ManyJobType,
    Published,
    PublishedMany,
    Schedule,
    Search,
    SearchOptions,
    Server,
    Spread,
    Stream,
    StreamStatus,
    Submission,
    erasure_of,
    listed,
    namespace_names,
    needs_one_namespace,
    open_backend,
    quoted,
    redirected,
    save_backup,
    schedule_of,
    status_of,
)
from ._core import (
    DEFAULT_CONCURRENCY,
    DEFAULT_QUEUE,
    DEFAULT_STOP_TIMEOUT,
    Budget,
    CeleryHints,
    JobOptions,
    MessageOptions,
    Origin,
    OutgoingJob,
    PublishOptions,
    Rates,
    async_form,
    check_flag,
    check_string,
    in_thread,
    must_be_awaited,
    normalized_paths,
    queue_name,
    refuse_unknown,
)
from ._declarations import (
    Around,
    Declarations,
    Handler,
    Limits,
    Many,
    Registry,
    Retention,
    Timing,
    hook_handler,
    limit_request,
    prune_schedules,
    schedule_name,
)
from ._errors import ignoring
from ._quantities import Duration, names, seconds
from ._transactions import Row, wait_for_inserts
from ._transport import Secret, Settings, segment
from ._values import Arguments, ManySignature, MessageSignature, Signature, codec_for
from ._workflows import Link, Workflow, WorkflowHandle

if TYPE_CHECKING:
    from ._worker.worker import Worker

P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])
#: A message of `publish_many`: its topic, its payload, and optionally the options of `publish`.
MessageTuple = tuple[str, object] | tuple[str, object, Mapping[str, Any]]

#: The largest `max_jobs` of a handler for many jobs.
MANY_JOBS_MAX = 1_000

#: Every `Windlass` of the process, for test fixtures that run all known jobs.
instances: weakref.WeakSet[Windlass] = weakref.WeakSet()


class Windlass(CeleryHints):
    """An application's job types, declarations and connection.

    It reads the environment and connects at first use. Threads and event loops can share one object, and it can be used
    after `fork`.

    It keeps at most 64 connections to a namespace. Only workers, readers of streams and of output, scans, purges and
    backups add their own. A lone job is sent at once. While two requests for a queue are in flight, further jobs are
    merged into batches of up to 1,000 jobs and 512 KiB, and each call keeps its own timeout and error. Waits for
    results share requests of up to 1,000 jobs.

    Status 408, 429, 502 to 504 and 520 to 524 are retried, except at a full queue, a quota or a low disk. An enqueue, read, heartbeat or report without
    a response for a second is also sent on a new connection, on up to four at once. Other changes wait for the timeout,
    because a late copy could undo a later change.
    """

    _instead: ClassVar = {"task": "@jobs.job"}

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        defaults: Literal[2027, 2028] | None = None,
        name: str | None = None,
        spread: str | Sequence[str] | None = None,
        token: str | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
        timeout: Duration = 5,
        strict_values: bool = True,
        lifespan: Callable[..., AbstractAsyncContextManager[Any]] | None = None,
        around: Around | Sequence[Around] = (),
        before_enqueue: BeforeEnqueue | Sequence[BeforeEnqueue] = (),
        after_enqueue: AfterEnqueue | Sequence[AfterEnqueue] = (),
    ) -> None:
        """Creates the object without sending a request.

        - `url`: one or more nodes, as a list or with commas. Defaults to `WINDLASS_URL`, or `http://127.0.0.1:7420`.
          The path `/n/shop` selects the namespace `shop`. A node that is down or silent is skipped.
        - `defaults`: has no effect.
        - `name`: marks the schedules that this application stores, so that `apply(prune=True)` can delete those that it
          no longer declares.
        - `spread`: the namespaces over which the jobs are spread, by group, else unique key, else id. A worker serves
          all of them. `token` is then a cluster token, or a token of each namespace with commas between them.
        - `token`: an access token. Defaults to the contents of the file in `WINDLASS_ACCESS_TOKEN_FILE`, or
          `WINDLASS_ACCESS_TOKEN`. If the token is unknown, expired or revoked, the file is read again, and the request
          is repeated once if the file has another token of the same namespace. A worker then goes on, but loses the
          jobs that it fetched with the old token.
        - `tls_ca`: a PEM file with the trusted authorities, for `https://` URLs. Defaults to `WINDLASS_TLS_CA`, or
          those of the system.
        - `timeout`: how long a request is retried before it fails with `Unreachable`. A number is in seconds.
        - `strict_values`: refuses every argument, signal and message that would not arrive equal, and fails an attempt
          whose payload has a key that no parameter takes. `False` converts such values, and ignores such keys.
        - `lifespan`, `around`, `before_enqueue`, `after_enqueue`: the hooks, which the attributes of the same names
          describe. The last three take a function or a list, and their attributes are lists that can be extended later.
        """
        check_flag("strict_values", strict_values)
        self.strict_values = strict_values
        """Whether values that would be converted are refused. See "Values" on the manual's page "Python".

        The package reads each value back and compares it before sending it. `bytes` are sent as URL-safe Base64. These
        values are refused even without this option:

        - NaN, infinity, a lone surrogate, pydantic's secrets, and a field that has `exclude=True` and was set.
        - A member of a union that would be read as another, such as a `UUID` for `str | UUID`, or a `Dog` for `Cat |
          Dog` with the same fields. Give each class a `Literal` field.
        - A subclass of the annotated model or dataclass, and a key that the `TypedDict` lacks.
        - A value that a validator or `__post_init__` changes each time, because the receiver runs them again.
        - `2**62 + 1` for `float`, the keys `1` and `"1"` in one dict, a `time` with a named zone, and an open file
          without an annotation.
        - A SQLModel row with attributes that are not loaded, as after a commit.

        **Steps, results and output** come from work that is done, so they are converted even with this option, and a
        lone surrogate in plain JSON becomes U+FFFD. The worker warns once about a value that it would otherwise refuse.
        If no conversion is possible, a step raises `ValueNotSaved`, and output is dropped. For a result, see `job`.

        **Messages, signals and `save`** have no annotation. A model is checked against its own class, and with this
        option every value is.

        **Unset fields.** A job or message has their defaults, except `None`, so that filters and other languages see
        them, and lists them in the header `windlass-unset`. `Literal` fields and the values of a `default_factory`
        count as set. A result has them too, and a Python reader still sees them as unset. A
        field that stays unset is left out of signals and `update`. If its model has no required field, it is also left
        out of unique keys and of jobs with `replace` or `debounce`.

        **Iterators.** A value for `Iterable[T]` arrives as a list. In a field, in a `type` alias and for `Generator`,
        it arrives as an iterator, which this option refuses, so write `list[T]` there. Sending a model or dataclass
        replaces its iterators with lists. A used iterator is refused if the package can detect it, and otherwise
        arrives empty. An error of a generator counts as one of the handler or step that has returned it.
        """
        self.lifespan = lifespan
        """A function that returns an async context manager, for example to open pools and clients.

        Each worker process, and each process for isolated jobs, enters it once on its event loop. If the function has a
        required parameter, as a lifespan of FastAPI does, it gets this object.

        Each call of a handler gets a copy of the context variables and the `decimal` context that the import and the
        lifespan have set.
        """
        self.around: list[Around] = _functions(around)
        """Functions that return a context manager to wrap each call of a handler, as Flask's `app.app_context` does.

        The context manager may be async if the handlers are. It can replace an exception with another, but suppressing
        one does not make the job succeed. It sees a suspension as a normal end. With `@jobs.many`, use `current_jobs`,
        because `current_job` raises there.

        It sees a handler for one job end as the attempt does: with `asyncio.CancelledError` after
        a cancellation or an interruption, and with `TimeoutError` if the handler returns too late.
        """
        self.before_enqueue: list[BeforeEnqueue] = _functions(before_enqueue)
        """Functions that get each `OutgoingJob`, and may change its `headers`, `tags`, `group` and other options.

        They run in the caller's thread and context. An exception aborts the enqueue. The job of a workflow has no id at
        this point.
        """
        self.after_enqueue: list[AfterEnqueue] = _functions(after_enqueue)
        """Functions that get each `OutgoingJob` and its outcome after the last try, in the caller's thread and context.

        The outcome is the `Handle`, the `Published` message, the `WorkflowHandle` or the exception. An exception in the
        hook is only logged.
        """
        self._handlers = Registry()
        if not (timeout := seconds(timeout, "timeout")):
            raise ValueError("timeout must be longer than zero")
        self._settings = functools.partial(Settings.resolve, url, Secret(token), tls_ca, timeout)
        self._spread = None if spread is None else namespace_names(spread)
        self._origin = Origin(functools.partial(_namespaces, self._settings, self._spread))
        self._declarations = Declarations(name, self._origin)
        self._connection: Server | Spread | None = None
        instances.add(self)

    @property
    def _backend(self) -> Backend:
        """The destination of jobs: the server, or the replacement that a test has installed."""
        if (replacement := redirected()) is not None:
            return replacement
        if self._connection is None:
            self._connection = open_backend(self._settings(), self._spread)
        return self._connection

    @property
    def server(self) -> Server:
        """The connection to the server, for the routes of the HTTP API that have no method here.

        `jobs.server.request(method, path, body=None)` sends a request to a path below `/api/v1`, such as `"/queues"`,
        and returns the parsed response. It repeats the request after transient errors until the timeout. The property
        raises `TypeError` if the jobs are spread over several namespaces, or if `windlass_fake` is active.
        """
        first, *others = self._servers()
        if others:
            raise needs_one_namespace("this", first)
        return first

    def _servers(self) -> list[Server]:
        """Returns the connection to each namespace."""
        backend = self._backend
        if isinstance(backend, Spread):
            return backend.servers
        if not isinstance(backend, Server):
            raise TypeError("this needs a real server, but a fake is active; use the fixture windlass_server")
        return [backend]

    @overload
    def job(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> JobType[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def job(self, function: Callable[P, R], /) -> JobType[P, R, R]: ...
    @overload
    def job(
        self,
        /,
        *,
        kind: str | None = None,
        aliases: Sequence[str] = (),
        isolate: bool = False,
        supplied: Sequence[str] = (),
        by_position: bool = False,
        **options: Unpack[JobOptions],
    ) -> JobDecorator: ...
    def job(
        self,
        function: Any = None,
        /,
        *,
        kind: Any = None,
        aliases: Any = (),
        isolate: bool = False,
        supplied: Any = (),
        by_position: bool = False,
        **options: Any,
    ) -> Any:
        """Declares a `def` or `async def` as a `JobType`. Write `@jobs.job`, or `@jobs.job(...)` with arguments.

        - `kind`: the name under which the jobs are stored. Defaults to the function's name, without its module.
        - `aliases`: further kinds that a worker runs with this function, such as its name before a rename.
        - `isolate`: gives each job a process to itself, so that a crash or timeout ends no other job.
        - `supplied`: the parameters that a decorator below this one supplies. `enqueue` does not take them.
        - `by_position`: passes the arguments by position instead of by name, for a decorator that reads `args`.
          Keyword-only ones are still passed by name.
        - `options`: the default `Options` of its jobs.

        The payload is a JSON object with the arguments by name, including defaults. A function with `*args`, `**kwargs`
        or positional-only parameters is refused.

        | the handler | the job |
        |---|---|
        | returns | succeeds |
        | returns a result that is over 1 MiB or is refused | is dead if it has a return type or is part of a workflow |
        | raises `Retry` | runs again, and uses an attempt |
        | raises `Dead` | is dead at once |
        | raises `Snooze` or `Throttle` | runs again later, and uses no attempt |
        | raises `StoreFull` or `QueueFull` | is snoozed if its run is safe to repeat; see `StoreFull` |
        | raises an `ExceptionGroup` of only these | ends as for one: `Dead` first, then `Retry`, then a snooze |
        | raises anything else | is retried with backoff |
        | returns an exception or its class | ends as if the handler had raised it |

        Any other job succeeds without such a result. `Any` and a class that JSON cannot carry are no return type.

        The attempt also fails and is retried with backoff in these cases, because the work may not be done:

        - The handler returns a generator, a future, an awaitable or a lazy `map`, also inside a list, dict or model.
        - It has dropped a call such as `astep` or `aenqueue` without awaiting it.
        - Its result contains an exception, as from `gather(return_exceptions=True)`, a running thread, a job such as
          `reindex.job(1)`, an unstarted workflow or an unentered `@contextmanager`.

        A `timeout` excludes the time for which another job blocks the event loop. With `windlass-worker` on Linux, it
        also excludes the time for which another job holds the GIL, unless both are `async def`.

        Once the worker has killed a handler's subprocesses, its running steps are not saved, and the attempt cannot
        succeed. During a stop, a `subprocess.CalledProcessError`, or an error `from` it, counts as an interruption,
        except after SIGKILL or inside `try_step`. A child of `os.fork` exits when it leaves the handler or step that
        forked it.
        """

        def declare(function: Callable[..., Any]) -> Any:
            signature = Signature(function, self.strict_values, names(supplied), by_position)
            return self._declare(JobType, function, signature, kind, aliases, isolate, options)

        if isinstance(function, str):
            raise TypeError(f"pass the kind by name: @jobs.job(kind={function!r})")
        return declare if function is None else declare(function)

    def many(
        self,
        *,
        max_jobs: int = 100,
        max_wait: Duration = 0.1,
        kind: str | None = None,
        aliases: Sequence[str] = (),
        isolate: bool = False,
        supplied: Sequence[str] = (),
        **options: Unpack[JobOptions],
    ) -> ManyDecorator:
        """Declares a function that takes the items of many jobs as a list, and returns a `ManyJobType`.

        ```python
        from windlass_queue import Dead

        @dataclass
        class Doc:
            text: str

        @jobs.many(queue="search", max_jobs=500, max_wait="200ms")
        def index(docs: list[Doc]) -> list[int | Exception]:
            return [len(doc.text) if doc.text else Dead("the text is empty") for doc in docs]

        def indexed_length(text: str) -> int:
            return index.enqueue(Doc(text)).result(timeout=20)
        ```

        Each job has one item as its whole payload, and is enqueued, retried and cancelled separately. The other
        arguments are those of `Windlass.job`.

        - A call starts when it has `max_jobs` jobs (1 to 1,000), `max_wait` after its first job (100 ms by default), or
          when its payloads reach 16 MiB. It starts early if a job would wait for more than half of its `timeout`.
        - A job with `max_attempts=1` never waits for further jobs, because it would die with the worker.
        - The last retry of a job gets a call of its own, so that one bad item does not make the other jobs dead.
        - Jobs that fail with the same exception share one Sentry event.
        - A call takes one slot of the worker, from its first job on. A backlog fills the call, whatever the worker's
          concurrency.
        - The function returns a list with a result or an exception for each job, in order, or `None` if all succeeded.
          An exception that it raises applies to all jobs, and a list of the wrong length fails all jobs.
        - `current_jobs` returns the jobs in the order of the items. They have no steps. A coroutine is cancelled only
          when all of its jobs should stop. If the function notices the `stop` of one job and returns `None`, the other
          jobs run again without using an attempt, and those with only one attempt are dead. To avoid that, return a list.
        """
        if not isinstance(max_jobs, int) or not 1 <= max_jobs <= MANY_JOBS_MAX:
            raise ValueError(f"max_jobs must be from 1 to {MANY_JOBS_MAX}, not {max_jobs!r}")
        many = Many(max_jobs, seconds(max_wait, "max_wait"))

        def declare(function: Callable[..., Any]) -> Any:
            signature = ManySignature(function, self.strict_values, names(supplied))
            return self._declare(ManyJobType, function, signature, kind, aliases, isolate, options, many)

        return declare

    def _declare(
        self,
        job_type: type[Enqueueable[..., Any]],
        function: Callable[..., Any],
        signature: Signature,
        kind: str | None,
        aliases: Sequence[str],
        isolate: bool,
        options: Mapping[str, Any],
        many: Many | None = None,
    ) -> Enqueueable[..., Any]:
        refuse_unknown(options, JobOptions)
        kinds = [kind.strip() for kind in (function.__name__ if kind is None else kind, *names(aliases))]
        for name in kinds:
            if not name or {"*", "#"} & set(name.split(".")):
                raise ValueError(f"the kind {name!r} is empty or a pattern; for topics, use @jobs.subscribe")
        declared = job_type(self, function, signature, kinds[0], options)
        declared.aliases = kinds[1:]
        self._handlers.add(_handler(function, signature, kinds, declared.queue, many=many, isolate=isolate))
        return declared

    def _declare_hook(
        self,
        kinds: Sequence[str],
        queue: str,
        function: Callable[..., Any],
        decode: Callable[[Any], Arguments],
        check: Callable[[], object] | None = None,
    ) -> None:
        if kinds[0] in self._declarations.hooks:
            raise ValueError(f"{kinds[0]} already has a failure hook; do all the work in one function")
        self._handlers.add(hook_handler(kinds, queue, function, decode, check))
        self._declarations.hooks |= dict.fromkeys(kinds, queue)

    def subscribe(
        self,
        topic: str,
        /,
        *topics: str,
        queue: str = DEFAULT_QUEUE,
        filter: str = "",
        isolate: bool = False,
        supplied: Sequence[str] = (),
    ) -> Callable[[F], F]:
        """Declares a function that gets the payload of each message on these topics, through `queue`.

        ```python
        from windlass_queue import current_job

        @jobs.subscribe("orders.*.paid", queue="billing")
        def book(receipt: Receipt) -> None:
            print(current_job().kind, receipt.order)

        def announce(receipt: Receipt) -> None:
            jobs.publish("orders.eu.paid", receipt, headers={"tenant": "acme"})
        ```

        The function has one parameter, which gets the whole message. In a topic, `*` matches one word and `#` any
        number of words. `filter` is a filter such as `args.total>100`, and must be the same for all subscribers of a
        queue. `isolate` and `supplied` are as in `Windlass.job`.

        A queue gets one copy of a message, so only one of its subscribers is called: the one with the exact topic, or
        else the one with the longest matching pattern. Overlapping topics in one queue are logged as a warning. To call
        several functions, give each its own queue.

        A starting worker adds the topics to the queue's subscription. Only `apply` removes the other topics.
        """
        if not isinstance(topic, str):
            raise TypeError('subscribe takes topics, as in @jobs.subscribe("orders.*", "refunds.#", queue="billing")')
        patterns = [pattern.strip() for pattern in (topic, *topics)]
        queue = queue_name(queue)

        def declare(function: F) -> F:
            signature = MessageSignature(function, self.strict_values, names(supplied))
            self._handlers.add(_handler(function, signature, patterns, queue, is_subscriber=True, isolate=isolate))
            self._declarations.subscribe(queue, patterns, filter)
            return function

        return declare

    def enqueue_many(self, jobs: Iterable[OutgoingJob[R]], *, tx: object = ...) -> list[Handle[R]]:
        """Enqueues the jobs of any iterable, and returns their handles in order.

        ```python
        def reindex_all(shops: list[int]) -> None:
            jobs.enqueue_many(reindex.job(shop) for shop in shops)
        ```

        It sends batches of up to 1,000 jobs per queue and namespace, so only the handles stay in memory. `tx` is the
        option of that name, for all jobs. The errors are those of `Enqueueable.enqueue`.

        - Each batch is atomic, but the whole call is not: after an error, earlier batches stay enqueued. `QueueFull`
          and `StoreFull` have their `handles`. With idempotency keys the call is safe to repeat.
        - A queue with a length limit can refuse a batch before it is completely full. A batch that would not even fit
          into the empty queue is halved, so a later call with the remaining jobs makes progress.
        - A batch that a proxy refuses for its size is halved too.
        """
        return Submission(self, tx).send(jobs)

    @must_be_awaited
    async def aenqueue_many(self, jobs: Iterable[OutgoingJob[R]], *, tx: object = ...) -> list[Handle[R]]:
        """Like `enqueue_many`, without blocking the event loop."""
        return await Submission(self, tx).asend(jobs)

    def workflow(
        self, name: str | None = None, *, retention: Duration | None = None, deadline: Duration | None = None
    ) -> Workflow:
        """Returns an empty `Workflow`. While one with the same `name` is kept, starting it does nothing.

        The default name is random. The workflow is kept for `retention` after it has succeeded or was cancelled, by
        default for a day. If it has not ended `deadline` after its start, it is cancelled; by default it has no
        deadline.
        """
        return Workflow(self, name, retention, deadline)

    def chain(
        self,
        *links: Unpack[tuple[Unpack[tuple[Link[Any], ...]], Link[R]]],
        name: str | None = None,
        retention: Duration | None = None,
        deadline: Duration | None = None,
    ) -> Workflow[R]:
        """Returns a workflow whose jobs run one after the other, as in `chain(resize.job(photo), upload, notify)`.

        A job type or Django task gets the result of the link before it as its first argument. A job keeps its own
        arguments. The options are those of `Windlass.workflow`. Call `Workflow.start` to run the chain.
        """
        workflow: Workflow[R] = Workflow(self, name, retention, deadline)
        workflow._link(links)
        return workflow

    def workflow_handle(self, name: str) -> WorkflowHandle:
        """Returns the handle of a workflow that was started earlier. It sends no request."""
        check_string("the name of a workflow", name)
        return WorkflowHandle(self, self._backend.flows(name), name)

    def publish(self, topic: str, payload: object = None, **options: Unpack[PublishOptions]) -> Published:
        """Publishes a message to every queue and stream that subscribes to its topic, and returns once it is stored.

        - `exchange`: defaults to `amq.topic`.
        - `must_route`: raises `WindlassError` if the message matches no queue or stream. Otherwise such a message is
          dropped. It cannot be used in a transaction.
        - `options`: the `Options` of a job, except `queue`.

        The errors are those of `Enqueueable.enqueue`.
        """
        published: Published = Submission(self).send([_message(self, topic, payload, options)])[0]
        return published

    @must_be_awaited
    async def apublish(self, topic: str, payload: object = None, **options: Unpack[PublishOptions]) -> Published:
        """Like `publish`, without blocking the event loop."""
        try:
            message = _message(self, topic, payload, options)
        except Exception:
            await wait_for_inserts([options.get("tx")])
            raise
        published: Published = (await Submission(self).asend([message]))[0]
        return published

    def publish_many(self, messages: Iterable[MessageTuple], **options: Unpack[PublishOptions]) -> PublishedMany:
        """Publishes up to 10,000 messages and 16 MiB in one request, all or none.

        It takes the options of `publish`. A message is `(topic, payload)`, or `(topic, payload, options)` to replace
        some of them, as in `("orders.paid", 7, {"idempotency_key": "order-7"})`. A stream recognises a message
        by its idempotency key, also in another call.

        The call cannot be part of a transaction; inside Django's `atomic()`, pass `tx=False`. A client with `spread`
        refuses it.
        """
        return Submission(self).publish_many(_messages(self, messages, options))

    @must_be_awaited
    async def apublish_many(self, messages: Iterable[MessageTuple], **options: Unpack[PublishOptions]) -> PublishedMany:
        """Like `publish_many`, without blocking the event loop."""
        return await Submission(self).apublish_many(_messages(self, messages, options))

    def stream(self, name: str) -> Stream:
        """Returns the handle of a stream, which need not exist yet. It sends no request."""
        return Stream(self, name)

    def streams(self) -> list[StreamStatus]:
        """Lists the streams, sorted by name."""
        return [status_of(view) for view in self.server.request("GET", "/streams")]

    astreams = async_form(streams)

    def message_row(
        self, topic: str, payload: object = None, *, exchange: str | None = None, **options: Unpack[MessageOptions]
    ) -> Row:
        """Like `Enqueueable.row`, for a message with the arguments of `publish`."""
        return Submission(self).row(_message(self, topic, payload, {**options, "exchange": exchange}))

    def schedule(
        self, name: str, job: OutgoingJob[Any] | Workflow[Any] | ForeignTask, **timing: Unpack[Timing]
    ) -> None:
        """Declares that the server enqueues `job` periodically.

        ```python
        jobs.schedule("nightly", send_receipt.job(7, "ada@example.org"), cron="30 3 * * *", zone="Europe/Berlin")
        ```

        - `job`: a job, a Django task, or a workflow without a name. A job cannot have the options `delay`, `run_at`,
          `expires_in`, `id`, `idempotency_key` and `tx`.
        - `cron`, `every`: a cron expression or an interval. Exactly one of them is required.
        - `zone`: the IANA time zone of `cron`, by default UTC.
        - `catch_up`: which missed times fire. The default is `"latest"`. `"all"` fires for the latest `catch_up_max`
          times (100 by default, at most 1,000).
        - `overlap`: what happens while the last job has not ended. The default is `"allow"`.
        - `spread`: delays each job by less than this, depending on the schedule's name.
        - `from_`, `until`: the earliest and the latest time that can be due, with a time zone.

        The schedule is stored when a worker starts, or by `apply`. Declaring a name twice raises `ValueError`. For
        schedules that are made at run time, use `put_schedule`.
        """
        self._declarations.schedule(name.strip(), job, timing)

    def put_schedule(
        self, name: str, job: OutgoingJob[Any] | Workflow[Any] | ForeignTask, **timing: Unpack[Timing]
    ) -> None:
        """Stores one schedule at once, or replaces the one with this name. It needs an operator's token.

        It takes the arguments of `schedule`, and is meant for schedules that are made at run time, such as one for each
        customer. The schedule is not declared, so `apply` neither stores nor prunes it. `delete_schedule` deletes it.
        """
        self._declarations.put_schedule(self._servers()[0], schedule_name(name), job, timing)

    aput_schedule = async_form(put_schedule)

    def limit(
        self,
        queue: str,
        *,
        kind: str | Enqueueable[..., Any] | None = None,
        group: str | None = None,
        at_once: int | None = None,
        rate: str | None = None,
        burst: int | None = None,
        weight: int | None = None,
        in_order: bool | None = None,
        dead_blocks: bool | None = None,
        inherit: bool = True,
    ) -> None:
        """Declares limits across all workers for a queue, one of its kinds, or each group that matches `group`.

        ```python
        jobs.limit("mail", group="*", at_once=5, rate="100/min")
        ```

        - `kind`, `group`: at most one of them. `group` is a name, a prefix such as `"gold/*"`, or `"*"`.
        - `at_once`: the number of jobs that may run at the same time.
        - `rate`: the number of jobs that may start in a time, such as `"100/min"` or `"5/10s"`.
        - `burst`: how many of those may start at once, by default a tenth.
        - `weight`: a group's share of the workers' time, by default 1.
        - `in_order`: runs the jobs of a group one at a time, in order of arrival.
        - `dead_blocks`: with `in_order`, a dead job holds back the rest of its group.
        - `inherit`: the values that are not given follow the wider patterns, such as `"*"`, also when those change
          later. With `False`, they are off for this group.

        The limits are stored when a worker starts, or by `apply`. A call without any limit removes the stored ones.
        Only `apply` replaces an operator's value, ends a pause, or turns off a stored `in_order` or `dead_blocks`. While
        a declared limit has no stored value, as with a token that may not store it, a worker takes no jobs of the queue.
        """
        kind = kind.kind if isinstance(kind, Enqueueable) else kind
        limits = {"at_once": at_once, "rate": rate, "burst": burst, "weight": weight, "inherit": inherit}
        limits |= {"in_order": in_order, "dead_blocks": dead_blocks}
        self._declarations.limit(limit_request(queue, kind, group, limits))

    def put_limit(
        self,
        queue: str,
        *,
        kind: str | Enqueueable[..., Any] | None = None,
        group: str | None = None,
        **limits: Unpack[Limits],
    ) -> None:
        """Replaces the limits of a queue, a kind or groups at once. It needs an operator's token.

        It takes the arguments of `limit`, and is meant for changes at run time, as when a customer changes plans. For
        an exact group name it also ends that group's throttle. Limits that the application declares raise `ValueError`.
        """
        refuse_unknown(limits, Limits)
        kind = kind.kind if isinstance(kind, Enqueueable) else kind
        self._declarations.put_limit(self._servers(), limit_request(queue, kind, group, limits))

    aput_limit = async_form(put_limit)

    def delete_limit(
        self, queue: str, *, kind: str | Enqueueable[..., Any] | None = None, group: str | None = None
    ) -> None:
        """Deletes what `put_limit` has stored. A group then follows the wider patterns."""
        self.put_limit(queue, kind=kind, group=group)

    adelete_limit = async_form(delete_limit)

    def budget(self, name: str, rates: Rates | None = None, *, per_group: Rates | None = None) -> Budget:
        """Declares rates that the steps of all queues share. A step draws from them through `with_cost`.

        ```python
        openai = jobs.budget("openai", {"requests": "500/min", "tokens": "200000/min"}, per_group={"tokens": "50000/min"})
        ```

        A unit can have a list of rates. `per_group` limits each group of jobs, and the jobs without one count as one
        group. The rates are stored when a worker starts, or by `apply`. Only `apply` replaces an operator's change.
        While they have no stored value, as with a token that may not store them, a worker takes no jobs.

        Without rates, the call only names a budget that an operator or another application has created.
        """
        return self._declarations.budget(name, rates, per_group)

    def limit_length(self, queue: str, *, max_length: int | None = None, max_bytes: int | str | None = None) -> None:
        """Declares how many jobs, and how many bytes, may wait in a queue. Beyond that an enqueue raises `QueueFull`.

        ```python
        jobs.limit_length("mail", max_length=100_000, max_bytes="1GiB")
        ```

        `max_bytes` is a number of bytes or a string. The call sets both limits, so one that you omit is removed. The
        limits are stored when a worker starts, or by `apply`. Only `apply` raises or removes a stored `max_length`
        of 0, which drains the queue.
        """
        self._declarations.limit_length(queue, max_length, max_bytes)

    def retain(self, queue: str, **retention: Unpack[Retention]) -> None:
        """Declares how long a queue keeps the jobs that have ended in each state, and how many bytes of them.

        ```python
        jobs.retain("mail", succeeded="7d", dead="90d", max_bytes="10GiB")
        ```

        `succeeded`, `cancelled`, `expired` and `dead` are durations, and `max_bytes` is a number of bytes or a string.
        By default, finished jobs stay for a day while there is room; with a time of 0 they stay only in memory.
        An absent setting stays as it is on the server, and `None` restores its default. The retention is stored when a
        worker starts, or by `apply`. Only `apply` lowers a stored value, because that can delete jobs. That includes
        the first `dead` of a queue that has dead jobs, and the first `max_bytes` of one that has stored jobs.
        """
        self._declarations.retain(queue, retention)

    def worker(
        self,
        *,
        queues: Sequence[str] | None = None,
        strict: bool = False,
        concurrency: int = DEFAULT_CONCURRENCY,
        labels: Sequence[str] = (),
        name: str | None = None,
        stop_timeout: Duration = DEFAULT_STOP_TIMEOUT,
        lease: Duration | None = None,
        release_on_stop: bool = False,
        stop_unconfirmed: bool = False,
        checks: bool | None = None,
        patches: bool = True,
        probe: str | None = None,
    ) -> Worker:
        """Returns a `Worker` that runs inside the application: `async with jobs.worker(): ...`.

        The arguments are the flags of `windlass-worker`; see the manual's page "The Python worker". No supervisor
        renews this worker's leases, so `lease` (8 s by default) must be longer than the longest call of native code
        that holds the GIL. The worker kills no subprocesses.

        Raises `ValueError` if the application has no jobs, or a job with `isolate=True`.

        Timeouts include waits for the GIL, and Ctrl-C reaches the subprocesses of handlers. A handler that ignores a
        timeout or cancellation keeps its slot for 10 minutes, and then runs in addition to `concurrency`.
        """
        # A program that only enqueues should not load the worker.
        from ._worker.options import WorkerOptions
        from ._worker.worker import Worker

        options = WorkerOptions.parse(
            queues,
            strict,
            concurrency,
            labels,
            stop_timeout,
            lease,
            checks,
            probe,
            name=name,
            release_on_stop=release_on_stop,
            stop_unconfirmed=stop_unconfirmed,
            patches=patches,
        )
        return Worker([self], options)

    def apply(self, *, prune: bool = False) -> list[str]:
        """Stores the declared subscriptions, schedules, limits, budgets, retention and failure hooks, and describes each.

        All except subscriptions need an operator's token. `windlass-worker app:jobs --apply` does the same.

        With `prune`, it then deletes and logs the schedules that were stored under this application's `name` and are no
        longer declared. It raises `ValueError` if the application has no name. The schedules of all objects of the
        process that have this name count as declared, so import all of those first.
        """
        first, *others = self._servers()
        if prune:
            self._declarations.require_name()
        stored = self._declarations.store(first, is_first=True)
        for server in others:
            self._declarations.store(server, is_first=False)
        if prune:
            prune_schedules(first, [self._declarations])
        return stored

    def purge(self, queue: str, *, all: bool = False) -> int:
        """Deletes the waiting jobs of a queue, and returns their number. With `all`, it also deletes ended jobs.

        It needs an operator's token, and waits up to an hour for the response.
        """
        check_flag("all", all)
        return self._backend.purge(queue_name(queue), all)

    apurge = async_form(purge)

    def list_jobs(self, **search: Unpack[SearchOptions]) -> Iterator[ListedJob]:
        """Yields the jobs that match all arguments, in no defined order, and loads them page by page.

        ```python
        def retry_receipts() -> int:
            jobs.pause("mail")
            for job in jobs.list_jobs(kind=send_receipt, state="dead", filter='error:"timed out"'):
                send_receipt.handle(job.id).retry()
            waiting = jobs.count_jobs(queue="mail", state="ready")
            jobs.resume("mail")
            return waiting
        ```

        - `queue`: the name of a queue. An unknown queue has no jobs.
        - `state`: one of the states in `Status.state`.
        - `kind`: a job type, a Django task or a string.
        - `filter`: a filter such as `args.user:7 age>10m`.

        With `spread`, it lists the jobs of all namespaces.
        """
        return (listed(view) for page in self._backend.pages(Search.parse(search)) for view in page)

    async def alist_jobs(self, **search: Unpack[SearchOptions]) -> AsyncIterator[ListedJob]:
        """Like `list_jobs`, for `async for`."""
        pages = self._backend.pages(Search.parse(search))
        while (page := await in_thread(lambda: next(pages, None))) is not None:
            for view in page:
                yield listed(view)

    def count_jobs(self, **search: Unpack[SearchOptions]) -> int:
        """Returns the number of jobs that `list_jobs` would yield.

        The server scans the jobs, unless only `queue` and `state` are given and the jobs are waiting, running or dead.
        It may reuse a recent scan.
        """
        return self._backend.count(Search.parse(search))

    acount_jobs = async_form(count_jobs)

    def cancel_jobs(self, **search: Unpack[SearchOptions]) -> int:
        """Cancels the jobs that `list_jobs` would yield and that have not ended, and returns their number.

        It skips failure hooks unless it names their kind.

        It needs an operator's token, and raises `ValueError` without any argument. It waits for the end of the server's
        bulk operation, which is not atomic. If that fails or is cancelled, the error has the code `incomplete`.
        """
        return self._change_jobs("cancel", search)

    acancel_jobs = async_form(cancel_jobs)

    def retry_jobs(self, **search: Unpack[SearchOptions]) -> int:
        """Like `cancel_jobs`, but retries the jobs. It takes only dead ones, unless you name another state."""
        return self._change_jobs("retry", search)

    aretry_jobs = async_form(retry_jobs)

    def delete_jobs(self, **search: Unpack[SearchOptions]) -> int:
        """Like `cancel_jobs`, but deletes the jobs that are not running."""
        return self._change_jobs("delete", search)

    adelete_jobs = async_form(delete_jobs)

    def _change_jobs(self, act: BulkAct, options: Mapping[str, Any]) -> int:
        if (search := Search.parse(options)).is_empty():
            raise ValueError(f"{act}_jobs needs a queue, state, kind or filter, so that it does not {act} all jobs")
        return self._backend.change_all(search, act)

    def pause(self, queue: str) -> None:
        """Starts no more jobs of a queue until `resume`. It still takes new jobs, and running ones continue.

        It needs an operator's token. The error for an unknown queue has the code `not_found`.
        """
        self._backend.set_paused(queue_name(queue), True)

    apause = async_form(pause)

    def resume(self, queue: str) -> None:
        """Ends the pause of a queue, if it has one. It needs an operator's token."""
        self._backend.set_paused(queue_name(queue), False)

    aresume = async_form(resume)

    def schedules(self) -> list[Schedule]:
        """Lists the stored schedules, including those of other applications."""
        return [schedule_of(view) for view in self._servers()[0].request("GET", "/schedules")]

    aschedules = async_form(schedules)

    def pause_schedule(self, name: str) -> None:
        """Stops the firings of a schedule until `resume_schedule`. It needs an operator's token."""
        self._servers()[0].request("POST", f"{_schedule_path(name)}/pause")

    apause_schedule = async_form(pause_schedule)

    def resume_schedule(self, name: str) -> None:
        """Ends the pause of a schedule, and skips the times that it has missed. It needs an operator's token."""
        self._servers()[0].request("POST", f"{_schedule_path(name)}/resume")

    aresume_schedule = async_form(resume_schedule)

    def trigger_schedule(self, name: str) -> str:
        """Fires a schedule now, and returns the id of its job or workflow. It needs an operator's token."""
        return str(self._servers()[0].request_once("POST", f"{_schedule_path(name)}/trigger")["id"])

    atrigger_schedule = async_form(trigger_schedule)

    def delete_schedule(self, name: str) -> bool:
        """Deletes a stored schedule, and returns whether it existed. It needs an operator's token.

        If the application still declares the schedule, the next worker that starts stores it again. The request is not
        resent once it may have reached the server.
        """
        with ignoring("not_found"):
            self._servers()[0].request_once("DELETE", _schedule_path(name))
            return True
        return False

    adelete_schedule = async_form(delete_schedule)

    def erase(self, filter: str) -> Erasure:
        """Begins to erase the jobs, messages, schedules and workflows that match a filter, such as `subject:user/42`.

        The server finishes the erasure on its own, and `erasure` shows how far it is. It covers one namespace, and
        needs the token of an operator of all queues. A filter that matches nearly everything is refused.
        """
        return erasure_of(self.server.request("POST", "/erasures", {"filter": filter}))

    aerase = async_form(erase)

    def erase_subject(self, subject: str) -> Erasure:
        """Like `erase`, for the data of exactly this subject, whichever characters it has."""
        return self.erase(f"subject:{quoted(subject)}")

    aerase_subject = async_form(erase_subject)

    def erasure(self, id: int) -> Erasure:
        """Returns an erasure with its counts, and the time by which its last copy is gone."""
        return erasure_of(self.server.request("GET", f"/erasures/{id:d}"))

    aerasure = async_form(erasure)

    def backup(self, path: str | os.PathLike[str]) -> int:
        """Saves a backup of the client's namespace as a file, and returns its size in bytes. It needs an admin's token.

        Only the file's owner can read it. It is written under a temporary name, so only a complete download replaces an
        existing file. `windlass backup DIR --from FILE` verifies the file and turns it into a data directory.
        """
        return save_backup(self.server, path)

    abackup = async_form(backup)


def _functions(given: F | Sequence[F]) -> list[F]:
    functions = list(given) if isinstance(given, Sequence) else [given]
    for function in functions:
        if not callable(function):
            raise TypeError(f"a hook must be a function, not {type(function).__name__}; pass it without calling it")
    return functions


def _handler(function: Callable[..., Any], signature: Signature, kinds: list[str], queue: str, **more: Any) -> Handler:
    return Handler(
        kinds=tuple(kinds),
        queue=queue,
        function=function,
        decode_arguments=signature.decode_arguments,
        encode_result=lambda result: signature.result.encode_with_unset(result),
        convert_result=lambda result: signature.lax_result.encode_with_unset(result),
        declares_result=lambda: signature.declares_result,
        check=signature.check,
        **more,
    )


def _messages(
    app: Windlass, messages: Iterable[MessageTuple], options: Mapping[str, Any]
) -> Iterator[OutgoingJob[Any]]:
    refuse_unknown(options, PublishOptions)
    for name in ("id", "idempotency_key"):
        if options.get(name) is not None:
            raise TypeError(f"each message needs its own {name}; write it as (topic, payload, {{{name!r}: ...}})")
    for message in messages:
        if not isinstance(message, tuple) or len(message) not in (2, 3) or not isinstance(message[0], str):
            raise TypeError("a message must be (topic, payload) or (topic, payload, options)")
        own = message[2] if len(message) == 3 else {}
        yield _message(app, message[0], message[1], {**options, **own})


def _schedule_path(name: str) -> str:
    return f"/schedules/{segment(schedule_name(name))}"


def _namespaces(settings: Callable[[], Settings], spread: list[str] | None) -> list[str]:
    return spread or [settings().namespace or "default"]


def _message(app: Windlass, topic: str, payload: object, options: Mapping[str, Any]) -> OutgoingJob[Any]:
    refuse_unknown(options, PublishOptions)
    codec = codec_for(payload, app.strict_values, "message")
    payload, unset, randomised = codec.encode_payload(payload, normalized_paths(options))
    if not (topic := topic.strip()):
        raise ValueError("the topic is empty")
    return OutgoingJob(topic, payload, queue="", topic=topic, _unset=unset, _randomised=randomised, **options)
