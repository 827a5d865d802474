"""Mistakes in a declaration or a call are refused before any request, with their cause."""

import functools
import math
import pickle
from datetime import datetime, timezone

import pydantic
import pytest

from windlass_queue import Retry, Unique, Windlass, current_job


class Point(pydantic.BaseModel):
    x: float


@pytest.fixture
def app():
    return Windlass()


def send(order: int, to: str = "ada", points: list[Point] = (), extra=None, key: pydantic.SecretStr | None = None):
    return order


@pytest.mark.parametrize(
    ("args", "kwargs", "message"),
    [
        (["seven"], {}, "order: Input should be a valid integer"),
        ([], {}, "missing a required argument: 'order'"),
        ([7], {"too": "x"}, "unexpected keyword argument 'too'"),
        ([7], {"points": [{"x": "far"}]}, "points.0.x: Input should be a valid number"),
        ([7], {"points": [Point(x=math.nan)]}, "points.0.x: JSON cannot represent nan"),
        ([7], {"extra": {"a": math.inf}}, "extra.a: JSON cannot represent inf"),
        ([7], {"key": pydantic.SecretStr("s")}, "key: a secret would arrive as asterisks"),
        ([7], {"extra": object()}, "Unable to serialize unknown type"),
    ],
)
def test_wrong_argument_is_named(app, args, kwargs, message):
    with pytest.raises(TypeError, match=f"invalid arguments of send: .*{message}"):
        app.job(send).job(*args, **kwargs)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"retries": 3}, "'retries' is not an option here; use .*max_attempts"),
        ({"idempotency_key": "k"}, "'idempotency_key' is not an option here"),
        ({"timeout": "2 moons"}, "timeout is '2 moons'"),
        ({"unique": Unique(by=["oder.id"])}, "'oder.id' must begin with a parameter of send: order, to"),
        ({"unique": True}, "unique must be a Unique"),
        ({"kind": "orders.*"}, "use @jobs.subscribe"),
    ],
)
def test_wrong_option_is_refused_at_import(app, options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        app.job(**options)(send)


def test_functions_that_cannot_be_jobs_are_refused(app):
    def generator():
        yield

    def single(item: int): ...

    def unresolved(user: "Missing"): ...  # noqa: F821

    def opaque(app: Windlass): ...

    app.job(send)
    mistakes = {
        "variadic positional parameter 'args'": lambda: app.job(lambda *args: None),
        "is a generator": lambda: app.job(generator),
        "both handle 'send'": lambda: app.job(aliases=["send"])(single),
        "must be a list": lambda: app.many()(single).job(1),
        "max_jobs must be from 1 to 1000": lambda: app.many(max_jobs=1_001),
        "exactly one positional parameter": lambda: app.subscribe("a")(send),
        "'Missing' is not defined": lambda: app.job(unresolved).job(1),
        "arguments of opaque cannot be sent as JSON": lambda: app.job(opaque).job(app),
    }
    for message, mistake in mistakes.items():
        with pytest.raises((TypeError, ValueError), match=message):
            mistake()


def test_wrong_declarations_and_calls_are_refused(app):
    job_type = app.job(send)
    app.limit("mail", at_once=1)
    mistakes = {
        "run_at has no time zone": lambda: job_type.using(run_at=datetime(2030, 1, 1)),
        "needs either cron or every": lambda: app.schedule("s", job_type.job(1)),
        "cannot have delay": lambda: app.schedule("s", job_type.using(delay=1).job(1), every=5),
        "takes a job such as": lambda: app.schedule("s", job_type, every=5),
        "weight applies only to groups": lambda: app.limit("other", weight=2),
        "declared twice": lambda: app.limit("mail", at_once=2),
        "'queue' is not an option here": lambda: app.publish("a", queue="b"),
        r"write Retry\(after=\.\.\.\)": lambda: Retry(30),
        "no job is running": current_job,
    }
    for message, mistake in mistakes.items():
        with pytest.raises((TypeError, ValueError, LookupError), match=message):
            mistake()


def test_direct_call_runs_the_function(app):
    assert app.job(send)(7) == 7


def test_payload_has_the_valid_defaults_and_any_parameter_name(app):
    sentinel = object()

    @app.job
    def odd(self: int, _hidden: int, model_config: str = "m", json: int = sentinel): ...

    assert odd.job(self=1, _hidden=2).payload == {"self": 1, "_hidden": 2, "model_config": "m"}


def test_job_type_is_pickled_by_name(app, monkeypatch):
    monkeypatch.setitem(globals(), "send", app.job(send))
    assert pickle.loads(pickle.dumps(send)) is send
    with pytest.raises(pickle.PicklingError):  # The options would be lost.
        pickle.dumps(send.using(queue="other"))
    assert send.queue == "default"


def test_wrapper_may_supply_arguments_or_take_them_only_by_position(app, windlass_fake):
    def invoice(session, sample: int, day: datetime) -> str:
        return f"{session} {sample} {day.year}"

    @functools.wraps(invoice)
    def with_session(sample, day):
        return invoice("session", sample, day)

    @functools.wraps(with_session)
    def by_position(*args):
        return with_session(*args)

    types = [app.job(kind=kind)(function) for kind, function in {"a": with_session, "b": by_position}.items()]
    handles = [job_type.enqueue(7, datetime(2027, 1, 1, tzinfo=timezone.utc)) for job_type in types]
    windlass_fake.run_all(app)
    assert [handle.result() for handle in handles] == ["session 7 2027"] * 2
    with pytest.raises(TypeError, match="missing.*if a decorator supplies it"):
        app.job(functools.wraps(invoice)(lambda *args, **kwargs: None)).enqueue(7, datetime.now(timezone.utc))


def test_variadic_wrapper_may_read_and_supply_arguments(app, windlass_fake):
    def with_session(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            seen.append(args[0])
            return function("session", *args, **kwargs)

        return wrapper

    @app.job(supplied=["session"], by_position=True)
    @with_session
    async def invoice(session: Windlass, sample: int, *, to: str = "ada") -> str:
        return f"{session} {sample} {to}"

    @app.many(supplied=["session"])
    @with_session
    def index(session, samples: list[int]) -> None: ...

    @app.subscribe("samples", supplied=["session"])
    @with_session
    def archive(session, sample: int) -> None: ...

    seen, handle = [], invoice.enqueue(sample=7)
    index.enqueue(8)
    app.publish("samples", 9)
    windlass_fake.run_all(app)
    assert (handle.result(), seen) == ("session 7 ada", [7, [8], 9])
    with pytest.raises(ValueError, match="'sesion', which is not a parameter of invoice"):
        app.job(kind="typo", supplied=["sesion"])(invoice.function)
