"""Defines the options of jobs and the job that is about to be enqueued."""

from __future__ import annotations

import dataclasses
import json
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Generic, Literal, TypedDict, TypeVar

from .._quantities import Duration, milliseconds, names, timestamp_ms
from .ids import derived_id, time_ordered_id
from .origin import Origin
from .rules import check_body, check_flag, queue_name, stored_name, with_header
from .unique_keys import HASH_PREFIX, unique_key
from .unset_fields import Unset, with_defaults

R_co = TypeVar("R_co", covariant=True)

DEFAULT_QUEUE = "default"
DEFAULT_EXCHANGE = "amq.topic"
DEFAULT_CONCURRENCY = 16
#: Below the 30 seconds after which Kubernetes kills a process.
DEFAULT_STOP_TIMEOUT = 25
REDELIVER_HEADER, THROTTLES_HEADER = "windlass-redeliver", "windlass-throttles"
KEEP_EXPIRY_HEADER, WOKEN_BY_HEADER = "windlass-keep-expiry", "windlass-woken-by"
LIVE_LOG_HEADER = "windlass-live-log"
GROUP_HEADER, SUBJECT_HEADER = "windlass-group", "windlass-subject"
#: It is `wake` once the job has called `on_cancel`, and `woken` after the cancellation.
ON_CANCEL_HEADER = "windlass-on-cancel"
PROGRESS_HEADER = "windlass-progress"
CANCELLED_AT_HEADER = "windlass-cancelled-at"
STEP_ORDER_HEADER = "windlass-step-order"
#: The server compares this header in place of the payloads of two jobs with one idempotency key. `*` matches all.
PAYLOAD_DIGEST_HEADER = "windlass-payload-digest"

#: The JSON of each part of a payload that its serialiser writes differently each time, with the caller's value.
Randomised = Sequence[tuple[str, Any]]


@dataclasses.dataclass(frozen=True, kw_only=True)
class Unique:
    """The option `unique`, which allows only one job at a time with the same key in a queue.

    ```python
    from windlass_queue import Unique

    @jobs.job(queue="search", delay="10s", unique=Unique(by=["shop"], until="start", on_conflict="debounce"))
    def reindex(shop: int) -> None: ...
    ```

    The attributes are keyword arguments. Without `by` and `key`, the key is the payload. The manual's page "Unique
    jobs" explains each value. In `using`, the given attributes replace those of the job type, and `Unique()` makes the
    payload the key.

    A running job holds its unique key, so use `rerun=True` if it enqueues its own successor. Without that, the enqueue
    raises `WindlassError` with the code `own_unique_key`.

    If a serialiser writes a value of the key differently each time, as Fernet does, the key is a SHA-256 hash of the
    values that the caller passed.
    """

    by: Sequence[str] = ()
    """Parameters, or paths such as `order.id`, whose values form the key."""
    key: str | None = None
    """A key of 1 to 1,024 bytes, in place of `by`."""
    until: Literal["start", "end", "success", "time"] | None = None
    """How long a job holds its key. The default is `end`."""
    for_: Duration | None = None
    """The duration for `until="time"`, and otherwise an upper limit."""
    per: Literal["kind", "queue"] | None = None
    """Whether only jobs of the same `kind` (the default) can conflict, or all jobs of the `queue`."""
    on_conflict: Literal["skip", "refuse", "replace", "reschedule", "debounce"] | None = None
    """What happens if another job holds the key. The default is `skip`."""
    rerun: bool | None = None
    """Whether a request during a run creates one waiting job, which starts when that run has ended."""
    normalize: bool | None = None
    """Whether equal values give the same key even if they are written differently.

    The values that form the key are then sent, and arrive, in one form: an aware `datetime` in UTC, and a `Decimal`
    without trailing zeros. It applies when the arguments are encoded, so a `before_enqueue` hook cannot turn it on.

    Waiting jobs that were enqueued in another form keep their unique keys.
    """

    def _over(self, earlier: Unique) -> Unique:
        """Returns this option with the fields of `earlier` that it neither gives nor contradicts."""
        kept = dict(vars(earlier))
        # `Unique()` can only mean that the whole payload is the key.
        if self.by or self.key is not None or self == Unique():
            kept |= {"by": self.by, "key": None, "normalize": earlier.normalize and self.key is None}
        if self.rerun:
            kept |= {"until": None, "for_": None}
        elif self.for_ is not None or self.until not in (None, "start"):
            kept["rerun"] = None
        return Unique(**kept | {name: it for name, it in vars(self).items() if it is not None and name != "by"})

    def _body(self) -> dict[str, Any]:
        """Returns the option in its form in the HTTP API."""
        check_flag("normalize of Unique", self.normalize or False)
        if self.normalize and self.key is not None:
            raise ValueError("normalize of Unique applies to the payload, so it cannot be combined with key")
        for_ms = None if self.for_ is None else milliseconds(self.for_, "for_")
        fields = {"key": self.key, "until": self.until, "per": self.per, "on_conflict": self.on_conflict}
        return without_none({"by": names(self.by) or None, "for_ms": for_ms, "rerun": self.rerun or None, **fields})


def normalized_paths(options: Mapping[str, Any]) -> list[str] | None:
    """Returns the paths whose values are to be normalised. An empty list stands for the whole payload."""
    unique = options.get("unique")
    return names(unique.by) if isinstance(unique, Unique) and unique.normalize else None


class CommonOptions(TypedDict, total=False):
    """The options that every job and message can have. `None` selects the server's default."""

    priority: int | None
    delay: Duration | None
    expires_in: Duration | None
    timeout: Duration | None
    max_attempts: int | None
    redeliver: bool | None
    keep_expiry: bool | None
    live_log: bool | None
    backoff: str | None
    retention: Duration | None
    group: str | None
    subject: str | None
    needs: Sequence[str]
    tags: Sequence[str]
    headers: Mapping[str, str]
    unique: Unique | None


class JobOptions(CommonOptions, total=False):
    """The options of `@jobs.job` and `@jobs.many`."""

    queue: str


class MessageOptions(CommonOptions, total=False):
    """The options of one message."""

    run_at: datetime | None
    id: str | uuid.UUID | None
    idempotency_key: str | None
    #: The session or connection in whose transaction the job is stored. `False` ignores Django's `atomic()`.
    tx: object


class PublishOptions(MessageOptions, total=False):
    """The options of `publish`."""

    exchange: str | None
    must_route: bool


class Options(JobOptions, MessageOptions, total=False):
    """The options of a job. The decorator sets the defaults, and `Enqueueable.using` changes them for one call.

    | option | value | default |
    |---|---|---|
    | `queue` | the name of a queue | `"default"` |
    | `group` | the customer or account of the job, up to 128 bytes; `None` for none | none, or for a child of `run_all` that of its parent |
    | `subject` | an id of the person whom the data is about, for `erase`; `""` for none | that of the running job |
    | `priority` | -128 to 127; higher runs first | 0 |
    | `max_attempts` | 1 to 10,000, including the first | 20 |
    | `redeliver` | whether a lost or stopped worker uses no attempt | on, unless `max_attempts` is 1 |
    | `backoff` | `"fixed:5s"`, `"exp:1s:2:1h~20"` or `"list:1s,5s,1m"` | 2 s, doubling up to 2 days |
    | `delay` | a `Duration` until the job is due | none |
    | `expires_in` | a `Duration` after which the job does not start | never |
    | `keep_expiry` | whether `expires_in` still applies after a step or wait | off |
    | `timeout` | a `Duration` for each attempt | no limit |
    | `retention` | a `Duration` for which the finished job is kept | that of the queue |
    | `live_log` | whether the lines of `Job.log` and `AttemptLogHandler` also go to the job's output | off |
    | `tags` | a list of strings for searching | none |
    | `needs` | a list of the labels that a worker must have | none |
    | `headers` | a dict of strings; `using` adds to those of the decorator | none |
    | `unique` | a `Unique`; `using` changes only the fields that it gives | none |

    The decorator does not take the following options:

    - `run_at`: a `datetime` with a time zone, in place of `delay`.
    - `idempotency_key` (any text) or `id` (a UUID): the same value in the same queue creates no second job. If a job of
      another kind has used the key, or an id that is not of version 7, `enqueue` raises `WindlassError` with the code
      `idempotency_key_reused` and that job's `handle`. Outside a handler, so does a key whose job has another payload.
      An empty string and a missing value, such as NaN or `pandas.NA`, raise `ValueError`.
    - `tx`: a database session or connection whose transaction the job joins. `False` sends the job at once, also inside
      Django's `atomic()`. `None` raises `TypeError`, and a connection in autocommit mode `ValueError`. So does an `id`
      of version 7, because the outbox refuses it; pass it as `idempotency_key`. See "Transactions" on the manual's page
      "Python".

    A handler may pass on `current_job().headers`. The running job's header `windlass-unique` is then left out, unless
    the new job has the same kind and no `unique` of its own.

    The package checks the options and the payload's size against the server's limits, and raises `TypeError` or
    `ValueError`. It checks at the declaration, in `using`, and after the `before_enqueue` hooks. It also refuses a job
    that would expire before it is due. A queue name that is not plain is checked only at the call, because an AMQP
    client may have declared the queue.

    As `tx`, a SQLAlchemy session with `binds` must have one database; otherwise pass
    `session.connection(bind_arguments=...)`. One with its own `get_bind` writes the row to the database that it chooses
    for an `UPDATE`.
    """


class Changes(TypedDict, total=False):
    """The arguments of `Handle.update`. An absent one stays as it is."""

    priority: int
    #: The time from now until the job is due.
    delay: Duration
    run_at: datetime
    max_attempts: int
    #: A job of the same type, such as `send_email.job(...)`. Only its arguments are used.
    payload: OutgoingJob[Any]


def refuse_unknown(options: Mapping[str, object], allowed: Any) -> None:
    """Raises `TypeError` if `options` has a key that the `TypedDict` `allowed` lacks, or has `tx=None`."""
    for name in options.keys() - allowed.__optional_keys__:
        raise TypeError(f"{name!r} is not an option here; use {', '.join(sorted(allowed.__optional_keys__))}")
    check_tx(options.get("tx", False))


def check_tx(tx: object) -> None:
    """Raises `TypeError` for `None`, with which the job would be sent at once although its transaction may roll back."""
    if tx is None:
        cause = "`async with connection.transaction() as tx` of asyncpg and Django's atomic() yield None"
        advice = "pass the connection or session, omit tx, or pass tx=False to send the job at once"
        raise TypeError(f"tx is None; {advice} ({cause})")


def refuse_tx(tx: object, method: str) -> None:
    """Raises `ValueError` if a method that always asks the server was given a transaction."""
    if tx is not None and tx is not False:
        raise ValueError(f"{method} cannot be part of a transaction, because it asks the server; remove the option tx")


def without_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _is_missing(value: object) -> bool:
    """Recognises NaN, NaT and `pandas.NA`, none of which equals itself."""
    try:
        return not value == value  # noqa: PLR0124, SIM201  For a masked value of NumPy, `!=` is false too.
    except (TypeError, ArithmeticError):  # `pandas.NA` has no truth value, and a signalling NaN cannot be compared.
        return True


def unchanged(value: Any) -> Any:
    return value


@dataclasses.dataclass(slots=True, eq=False)
class OutgoingJob(Generic[R_co]):
    """A job or message that is not enqueued yet. `Enqueueable.job` returns one, and the enqueue hooks get one.

    Besides the attributes below, it has one for each of the `Options`. A `before_enqueue` hook may change them.
    """

    kind: str
    """The kind. For a message it is the topic."""
    payload: Any
    """The payload as plain JSON values. The defaults of a model's unset fields are added after the hooks."""
    _: dataclasses.KW_ONLY
    queue: str = DEFAULT_QUEUE
    """The queue. It is empty for a message."""
    topic: str | None = None
    """The topic of a message, or `None` for a job."""
    exchange: str | None = None
    """The exchange of a message, or `None` for `amq.topic`."""
    must_route: bool = False
    """Whether it is an error if the message reaches no queue or stream."""
    priority: int | None = None
    delay: Duration | None = None
    run_at: datetime | None = None
    expires_in: Duration | None = None
    timeout: Duration | None = None
    max_attempts: int | None = None
    redeliver: bool | None = None
    keep_expiry: bool | None = None
    backoff: str | None = None
    retention: Duration | None = None
    group: str | None = None
    needs: list[str] = dataclasses.field(default_factory=list)
    tags: list[str] = dataclasses.field(default_factory=list)
    headers: dict[str, str] = dataclasses.field(default_factory=dict)
    unique: Unique | None = None
    id: str | uuid.UUID | None = None
    """The id. Unless the caller chose one, it is set after the `before_enqueue` hooks."""
    idempotency_key: str | None = None
    tx: object = None
    live_log: bool | None = None
    subject: str | None = None
    #: Converts the result from plain JSON values to the handler's return type.
    decode_result: Callable[[Any], R_co] = dataclasses.field(default=unchanged, repr=False)
    #: The other kinds whose results `decode_result` can read.
    aliases: Sequence[str] = dataclasses.field(default=(), repr=False)
    #: The namespaces of the client on which the job was declared.
    _origin: Origin | None = dataclasses.field(default=None, repr=False)
    #: The name of `run_at` in errors. Django's tasks call it `run_after`.
    _run_at_name: str = dataclasses.field(default="run_at", repr=False)

    #: Whether the options have `group=None`, so that the job does not inherit the group of a parent.
    _declines_group: bool = dataclasses.field(default=False, repr=False)
    _unset: Unset = dataclasses.field(default=(), repr=False)
    _randomised: Randomised = dataclasses.field(default=(), repr=False)
    #: The value of `PAYLOAD_DIGEST_HEADER`, if the job needs it.
    _digest: str | None = dataclasses.field(default=None, repr=False)

    def __post_init__(self) -> None:
        if (type(self.needs), type(self.tags), type(self.headers)) != (list, list, dict):
            for name, expected in (("needs", Iterable), ("tags", Iterable), ("headers", Mapping)):
                if not isinstance(value := getattr(self, name), expected):
                    form = "dict" if name == "headers" else "list"
                    raise TypeError(f"{name} must be a {form} of strings, not {type(value).__name__}")
        # Copy the collections, so that a hook cannot change the defaults of other jobs.
        self.needs, self.tags, self.headers = names(self.needs), names(self.tags), dict(self.headers)

    def _copy(self) -> OutgoingJob[R_co]:
        """Like `dataclasses.replace`, which would take a tenth of the time of an enqueue."""
        copy = object.__new__(type(self))
        for name in self.__dataclass_fields__:
            setattr(copy, name, getattr(self, name))
        copy.__post_init__()
        return copy

    def _passed(self) -> Any:
        """Returns the payload in a form that is equal for equal arguments. It may have secrets, so send only a hash."""
        return _replaced(self.payload, dict(self._randomised))

    def _choose_id(self) -> str:
        """Returns the id that was given or that follows from the idempotency key, or else a new one."""
        key = self.idempotency_key
        if self.id is not None:
            if key is not None:
                raise ValueError("give id or idempotency_key, not both")
            try:
                return str(uuid.UUID(str(self.id).strip()))
            except ValueError:
                raise ValueError("id must be a UUID; idempotency_key takes any text") from None
        if key is None:
            # A row of the outbox can be read again much later, and the server remembers random ids for longer.
            return time_ordered_id() if self.tx is None else str(uuid.uuid4())
        if _is_missing(key):
            raise ValueError(f"idempotency_key is {key!r}, which stands for a missing value; use None for no key")
        if key == "":
            raise ValueError("idempotency_key must not be empty")
        if self.topic is None:
            return derived_id(f"key {self.queue} 0 {key}")
        return derived_id(f"key of {self.exchange or DEFAULT_EXCHANGE} {self.topic} {key}")

    def _body(self) -> dict[str, Any]:
        """Returns the body of `POST /jobs` without `id`, and checks the options. A message has no `queue`."""
        if self.unique is not None and not isinstance(self.unique, Unique):
            raise TypeError(
                f'unique must be a Unique, such as Unique(by=["account"]), not {type(self.unique).__name__}'
            )
        if self.delay is not None and self.run_at is not None:
            raise ValueError("give delay or run_at, not both")
        for name in "redeliver", "keep_expiry", "live_log":
            if (flag := getattr(self, name)) not in (None, True, False):
                raise TypeError(f"{name} must be True or False, not {flag!r}")
        headers = self.headers or {}
        if self.live_log:
            headers = {**headers, LIVE_LOG_HEADER: "1"}
        if self.subject is not None:
            if not isinstance(self.subject, str):
                raise TypeError(f'subject must be a string, such as "user/42", not {type(self.subject).__name__}')
            headers = {**headers, SUBJECT_HEADER: self.subject.strip()}
        options = {
            "queue": queue_name(self.queue) if self.topic is None else None,
            "priority": self.priority,
            "run_at": None if self.run_at is None else timestamp_ms(self.run_at, "run_at"),
            "max_attempts": self.max_attempts,
            "redeliver": None if self.redeliver is None else bool(self.redeliver),
            "backoff": self.backoff,
            "group": self.group,
            "needs": names(self.needs) or None,
            "tags": names(self.tags) or None,
            "headers": {**headers, KEEP_EXPIRY_HEADER: "1"} if self.keep_expiry else headers or None,
            "unique": self.unique and self.unique._body(),
        }
        for name in ("delay", "expires_in", "timeout", "retention"):
            if (duration := getattr(self, name)) is not None:
                options[f"{name}_ms"] = milliseconds(duration, name, clamp=name == "delay")
        body = {"kind": self.kind, "payload": self.payload, **without_none(options)}
        try:
            check_body(body)
        except ValueError as error:
            raise ValueError(str(error).replace("run_at", self._run_at_name)) from None
        body = with_defaults(body, self._unset) if self._unset else body
        if self._randomised and (unique := body.get("unique")) is not None:
            key = unique_key(stored_name(self.kind), unique, _replaced(body["payload"], dict(self._randomised)))
            if key != unique_key(stored_name(self.kind), unique, body["payload"]):
                body["unique"] = without_none(unique | {"by": None, "key": HASH_PREFIX + key.hex()})
        return (self._digest and with_header(body, PAYLOAD_DIGEST_HEADER, self._digest)) or body


def check_job(job: object) -> OutgoingJob[Any]:
    if not isinstance(job, OutgoingJob):
        raise TypeError(f"expected a job such as send_email.job(...), not {type(job).__name__}")
    return job


def _replaced(plain: Any, parts: Mapping[str, Any]) -> Any:
    if not parts:
        return plain
    if (text := json.dumps(plain)) in parts:
        return parts[text]
    if isinstance(plain, dict):
        return {key: _replaced(item, parts) for key, item in plain.items()}
    return [_replaced(item, parts) for item in plain] if isinstance(plain, list) else plain
