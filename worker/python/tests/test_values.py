"""An argument, result, step or message arrives equal, or is refused when it is enqueued or saved."""

import collections
import enum
import functools
import io
import math
import numbers
import re
import sys
import traceback
import uuid
from collections.abc import Iterable, Sequence
from dataclasses import InitVar, dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasPath,
    BaseModel,
    ConfigDict,
    Field,
    PrivateAttr,
    RootModel,
    SecretStr,
    field_serializer,
    field_validator,
)
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

from windlass_queue import JobFailed, Windlass, current_job
from windlass_queue._core import encode_json
from windlass_queue._values.codec import Codec


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None
    active: bool = True
    tags: list[str] = Field(default_factory=list)
    shop_id: int = Field(0, serialization_alias="shopId")


class Order(BaseModel):
    id: int
    currency: str = "EUR"
    note: str | None = None
    nonce: uuid.UUID = Field(default_factory=uuid.uuid4)


class Aliased(BaseModel):
    model_config = ConfigDict(extra="forbid")
    a: int = Field(0, validation_alias="A")
    b: int = Field(0, validation_alias=AliasChoices("B", "bb"), serialization_alias="out")
    c: int = Field(0, validation_alias=AliasPath("inner", "c"))


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, extra="allow")
    first_name: str


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Price(BaseModel):
    cents: int

    @field_validator("cents")
    @classmethod
    def from_euros(cls, euros):
        return euros * 100


class Cached(BaseModel):
    _secret: int = PrivateAttr(0)


class Report(BaseModel):
    day: date

    @field_serializer("day")
    def german(self, day):
        return day.strftime("%d.%m.%Y")


class Tree(BaseModel):
    data: bytes | None = None
    extra: Any = None
    children: list["Tree"] = []


@dataclass
class Doubling:
    n: int

    def __post_init__(self):
        self.n *= 2


@dataclass
class Row:
    id: int
    path: Path = Path()
    body: str | bytes = ""
    tags: list[str] = field(default_factory=list)


@dataclass
class Scaled:
    n: int
    factor: InitVar[int] = 1

    def __post_init__(self, factor):
        self.total = self.n * factor

    @functools.cached_property
    def text(self):
        return str(self.n)


class Query(dict):
    """Like Django's `QueryDict`, it shows only the last value of a key."""

    def getlist(self, key):
        return ["earlier", self[key]] if key == "repeated" else [self[key]]


class Point(NamedTuple):
    x: int
    label: Any = None


class Address(TypedDict):
    city: str
    zip: int


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Int64:
    """Like NumPy's integers, it is no subclass of `int`, and pydantic may read it as a float."""

    def __init__(self, value):
        self.value = value

    def __index__(self):
        return self.value

    def __float__(self):
        return float(self.value)


numbers.Integral.register(Int64)
NOW = datetime(2030, 1, 2, 3, 4, 5, tzinfo=timezone.utc)


def with_secret():
    cached = Cached()
    cached._secret = 1
    return cached


def send(annotation, value, strict=False):
    """Returns the argument that the handler gets."""

    def take(value: annotation): ...

    job_type = Windlass(strict_values=strict).job(take)
    return job_type._signature.decode_arguments(job_type.job(value).payload)[1]["value"]


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Patch, Patch(name="Ada", shop_id=7)),
        (Patch, Patch(email=None, active=True)),
        (Aliased, Aliased.model_validate({"A": 1, "bb": 2, "inner": {"c": 3}})),
        (Camel, Camel(firstName="Ada", more=[1])),
        (Tree, Tree(data=b"bytes", children=[Tree(extra={"a": [1]})])),
        (dict[int, list[Patch | None]], {1: [Patch(name="Ada"), None]}),
        (RootModel[list[Patch]], RootModel[list[Patch]]([Patch(shop_id=1)])),
        (Annotated[Cat | Dog, Field(discriminator="kind")], Dog(kind="dog")),
        (Row, Row(1, Path("a"), "text")),
        (Point, Point(1, "a")),
        (Scaled, Scaled(2)),
        (Address, {"zip": 1, "city": "Rome"}),
        (set[Color], {Color.RED, Color.BLUE}),
        (collections.deque[bytes], collections.deque([b"\xff"])),
        (int, 2**64 + 1),
        (str, "NaN or null"),
        (Decimal, Decimal("1.50")),
    ],
)
def test_value_arrives_with_the_same_type_and_set_fields(annotation, value, strict):
    arrived = send(annotation, value, strict)
    assert (arrived, type(arrived)) == (value, type(value))
    dump = Codec(annotation, "value")._adapter.dump_python
    assert dump((arrived,), exclude_unset=True) == dump((value,), exclude_unset=True)


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (str | bytes, b"hello", "value: .* bytes would arrive as str; JSON cannot tell"),
        (bytes | str, "abcd", "value: .* str would arrive as bytes"),
        (str | datetime, NOW, "datetime would arrive as str"),
        (str | Color, Color.RED, "Color would arrive as str"),
        (dict[int | str, int], {1: 1}, "value.key: .* int would arrive as str"),
        (set[str | bytes], {b"hello"}, "set would arrive with another value"),
        (list[Row], [Row(1, body=b"hello")], "value.0.body: .* bytes would"),
        (Price, Price(cents=5), "value.cents: .* with another value; the receiver runs validators"),
        (Doubling, Doubling(1), "value.n: .* with another value"),
        (Annotated[int, AfterValidator(lambda n: n * 100)], 5, "int would arrive with another value"),
        (float, 2**62 + 1, "int would arrive as float"),
        (set[float], {2**62 + 1}, "int would arrive as float|set would arrive with another"),
        (bytes, "abcd", "str would arrive as bytes"),
        (Tree, Tree(data=b"\x89PNG"), "for binary data, configure the model with ser_json_bytes"),
        (Any, {math.nan: 1}, "JSON cannot represent nan"),
        (list[float], [Decimal("0.12345678901234567890123")], "value.0: .* Decimal would arrive as float"),
        (Row, Row(1.5), "value.id: Input should be a valid integer"),
        (Address, {"city": "Rome", "zip": 1, "street": "a"}, "value.street: the key would be lost"),
        (Any, [{1: "a", "1": "b"}], "value.0.1: the key would be lost"),
        (re.Pattern, re.compile("a", re.IGNORECASE), "Pattern would arrive with another value"),
        (Report, Report(day=date(2030, 1, 2)), "value.day: Input should be a valid date"),
        (Patch, Patch().model_copy(update={"shop_id": "x"}), "value.shop_id: .* str would arrive as int|valid integer"),
        (time, time(3, tzinfo=ZoneInfo("Europe/Berlin")), "pass the zone as an argument"),
        (Any, io.BytesIO(b"a\nb"), "value: a file would arrive as a list of lines"),
        (BaseModel, Cat(), "a Cat would arrive as a BaseModel"),
    ],
)
def test_value_that_would_change_is_refused(annotation, value, message, strict):
    with pytest.raises(TypeError, match=message):
        send(annotation, value, strict)


class Tagged(BaseModel):
    kind: Literal["tagged"]


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (str | bytes, b"078-05-1120"),
        (Annotated[str, AfterValidator(lambda it: it * 2)], "078-05-1120"),
        (dict[str, int], {"078-05-1120": "x"}),
        (dict[str, float], {"078-05-1120": math.nan}),
        (Address, {"city": "Rome", "zip": 1, "078-05-1120": 1}),
        (Annotated[Cat | Tagged, Field(discriminator="kind")], {"kind": "078-05-1120"}),
        (Any, {"078-05-1120\ud800": 1}),
        (uuid.UUID, "078-05-1120"),
    ],
)
def test_refusal_does_not_quote_the_value(annotation, value, strict):
    with pytest.raises(TypeError) as raised:
        send(annotation, value, strict)
    assert "078-05" not in "".join(traceback.format_exception(raised.value, limit=0))


def test_integer_of_another_library_is_not_rounded():
    try:
        assert send(int, Int64(2**62 + 1)) == 2**62 + 1
    except TypeError as refusal:
        assert "Int64 would arrive as int" in str(refusal)
    assert send(int, Int64(7)) == 7


@pytest.mark.parametrize(
    ("annotation", "value", "arrived"),
    [
        (Any, Decimal("1.50"), "1.50"),
        (Any, {"at": NOW}, {"at": "2030-01-02T03:04:05Z"}),
        (dict, {1: (2, b"hello")}, {"1": [2, "aGVsbG8="]}),
        (list[Any], [Cat()], [{"kind": "cat"}]),
        (set[Any], {date(2030, 1, 2)}, {"2030-01-02"}),
        (Point, Point(1, Color.RED), Point(1, "red")),
        (Tree, Tree(children=[Tree(extra=(1,))]), Tree(children=[Tree(extra=[1])])),
        (int, "7", 7),
        (str | Path, Path("a"), "a"),
        (float, Decimal("0.1"), 0.1),
        (Cat, {}, Cat()),
        (Row, Row("7", "a", tags=("b",)), Row(7, Path("a"), tags=["b"])),
        (Sequence[int], (1, 2), [1, 2]),
        (Annotated[float, AfterValidator(lambda x: min(x, 1.0))], 5, 1.0),
        (Cached, with_secret(), Cached()),
        (Scaled, Scaled(2, 5), Scaled(2)),
        (dict[str, str], Query(repeated="last"), {"repeated": "last"}),
    ],
)
def test_stated_conversion_happens_only_without_strict_values(annotation, value, arrived):
    assert send(annotation, value) == arrived
    with pytest.raises(TypeError, match="would arrive|would be lost"):
        send(annotation, value, strict=True)


def test_strict_values_accept_cached_properties_and_forms_without_repeated_keys():
    scaled = Scaled(2)
    assert scaled.text == send(Scaled, scaled, strict=True).text
    assert send(dict[str, str], Query(a="b"), strict=True) == {"a": "b"}


@dataclass
class Chunks:
    items: Iterable[str | bytes]


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Iterable, [1]),
        (Iterable[bytes], [b"\xff"]),
        (Iterable[Patch] | None, [Patch(shop_id=7)]),
        (Iterable[str] | str, "abc"),
        (dict[str, Iterable[Iterable[date]]], {"a": [[date.min]]}),
        (Annotated[Iterable[int], Field(max_length=2)], [1]),
    ],
)
def test_value_for_iterable_arrives_equal(annotation, value, strict):
    codec = Codec(annotation, "result", strict=strict)
    assert send(annotation, value, strict) == codec.decode(codec.encode(value)) == value


def test_other_iterables_arrive_as_lists():
    assert send(Iterable[str] | None, {"a": 1}) == ["a"]
    assert send(list[int] | list[str], iter("ab")) == ["a", "b"]
    assert list(send(Chunks, Chunks(["a"])).items) == ["a"]


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (Iterable[str | bytes], [b"hello"], "would arrive"),
        (Chunks, Chunks([b"hello"]), "would arrive"),
        (Iterable[SecretStr], [SecretStr("a")], "asterisks"),
        (Iterable[float | None], [math.nan], "nan"),
        (Any, {"a": iter([math.nan])}, "nan"),
        (list[float], iter([2**62 + 1]), "would arrive"),
        (list[bytes], iter(["abcd"]), "Base64"),
        (Any, (1 / n for n in [0]), "ZeroDivisionError"),
    ],
)
def test_items_of_iterables_are_checked(annotation, value, problem):
    with pytest.raises(TypeError, match=problem):
        send(annotation, value)


@pytest.mark.parametrize(("annotation", "key"), [(Any, Path), (Any, str), (dict[str, int], str)])
def test_key_with_a_lone_surrogate_is_refused(annotation, key):
    with pytest.raises(TypeError, match="surrogate"):
        send(annotation, {key("caf\udce9"): 1})
    assert send(annotation, {key("caf\ufffd"): 1}) == {"caf\ufffd": 1}


@pytest.mark.parametrize("strict", [False, True])
def test_parameter_with_an_alias_arrives(strict):
    assert send(Annotated[bytes, Field(alias="Body")], b"\xff", strict) == b"\xff"


def test_iterators_and_ambiguous_times_arrive():
    assert list(send(Iterable[int], iter([1, 2]))) == [1, 2]
    assert send(Any, (n for n in [1, None])) == [1, None]
    repeated = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert send(datetime, repeated, strict=True).timestamp() == repeated.timestamp()


def test_payload_keeps_what_other_languages_read():
    def take(order: Order, patch: Patch): ...

    order, patch = Order(id=1), Patch(shop_id=7)
    patch.tags.append("changed in place")
    assert Windlass().job(take).job(order, patch)._body()["payload"] == {
        "order": {"id": 1, "currency": "EUR", "nonce": str(order.nonce)},
        "patch": {"active": True, "tags": ["changed in place"], "shopId": 7, "shop_id": 7},
    }
    assert send(Order, order, strict=True).model_fields_set == {"id", "nonce"}


def test_stored_payload_is_read_as_before():
    def take(patch: Patch, body: bytes | str): ...

    stored = {"patch": {"name": "Ada", "email": None, "shopId": 7}, "body": "abcd"}
    arguments = Windlass().job(take)._signature.decode_arguments(stored)[1]
    assert arguments["patch"].model_dump(exclude_unset=True) == {"name": "Ada", "email": None}
    assert arguments["body"] == b"i\xb7\x1d"


LEAVES = {
    int: st.integers(),
    float: st.floats(),
    bool: st.booleans(),
    str: st.text(max_size=4) | st.sampled_from(["abcd", "1", "red", "2030-01-02", "P1D", "true"]),
    bytes: st.binary(max_size=4),
    Decimal: st.decimals(places=2),
    uuid.UUID: st.uuids(),
    date: st.dates(),
    time: st.times(),
    datetime: st.datetimes(timezones=st.sampled_from([None, timezone.utc, timezone(timedelta(seconds=3_601))])),
    timedelta: st.timedeltas(),
    Color: st.sampled_from(Color),
}
MODELS = {
    Patch: st.fixed_dictionaries(
        {}, optional={"name": st.none() | st.text(max_size=2), "active": st.booleans(), "shop_id": st.integers(0, 1)}
    ).map(Patch.model_validate),
    Price: st.builds(Price, cents=st.integers(0, 1)),
    Row: st.builds(Row, st.integers(), body=LEAVES[str] | LEAVES[bytes]),
}
#: Pairs of an annotation and a strategy for its values.
HASHABLE = st.recursive(
    st.sampled_from(list(LEAVES.items())),
    lambda inner: st.tuples(inner, inner).map(lambda two: (two[0][0] | two[1][0], two[0][1] | two[1][1])),
    max_leaves=2,
)
TYPES = st.recursive(
    HASHABLE | st.sampled_from(list(MODELS.items())),
    lambda inner: st.one_of(
        inner.map(lambda it: (list[it[0]], st.lists(it[1], max_size=2))),
        inner.map(lambda it: (tuple[it[0], int], st.tuples(it[1], st.integers()))),
        inner.map(lambda it: (it[0] | None, st.none() | it[1])),
        HASHABLE.map(lambda it: (frozenset[it[0]], st.frozensets(it[1].filter(lambda x: str(x)[-3:] != "NaN")))),
        st.tuples(HASHABLE, inner).map(
            lambda it: (
                dict[it[0][0], it[1][0]],
                st.dictionaries(it[0][1].filter(lambda x: str(x)[-3:] != "NaN"), it[1][1], max_size=2),
            )
        ),
    ),
    max_leaves=3,
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


@given(TYPES, st.data(), st.sampled_from(["default", "strict", "strict without annotation"]))
def test_generated_value_arrives_equal_or_is_refused(typed, data, mode):
    annotation, value = Any if "without" in mode else typed[0], data.draw(typed[1])
    codec = Codec(annotation, "value", strict=mode != "default")
    try:
        plain = codec.encode(value)
    except TypeError:
        return
    encode_json(plain)
    arrived = codec.decode(plain)
    assert arrived == value
    assert getattr(arrived, "model_fields_set", None) == getattr(value, "model_fields_set", None)


@given(st.sampled_from([it for it in (LEAVES | MODELS).items() if it[0] not in (Price, Row, datetime)]), st.data())
def test_generated_value_of_an_unambiguous_type_is_accepted(typed, data):
    value = data.draw(typed[1].filter(lambda it: not isinstance(it, float | Decimal) or "n" not in str(it).lower()))
    assert send(dict[str, list[typed[0]]], {"k": [value]}, strict=True) == {"k": [value]}


@given(JSON, st.booleans())
def test_generated_plain_json_arrives_exactly(value, strict):
    codec = Codec(Any, "value", strict=strict)
    assert repr(codec.decode(codec.encode(value))) == repr(value)


def test_plain_json_needs_no_recursion_in_python(monkeypatch):
    monkeypatch.delattr(Codec, "_checked")
    assert send(dict[str, Any], {"a": [1, None, {"b": math.pi}]}) == {"a": [1, None, {"b": math.pi}]}


def test_result_that_would_change_makes_the_job_dead(runner):
    jobs = Windlass()

    @jobs.job
    def body() -> str | bytes:
        return b"hello"

    @jobs.job
    def patch() -> Patch:
        return Patch(shop_id=7)

    @jobs.job
    def report() -> Report:
        return Report(day=date(2030, 1, 2))

    handles = body.enqueue(), patch.enqueue(), report.enqueue()
    runner.run_all(jobs, raise_errors=False)
    with pytest.raises(JobFailed, match="is dead: .* bytes would arrive as str"):
        handles[0].result()
    assert handles[1].result().model_dump(exclude_unset=True) == {"shop_id": 7}
    # Programs in other languages can read this result.
    assert jobs._backend.get(handles[2].id, None)["result"] == {"day": "02.01.2030"}


def run_step(fake, function, strict=False):
    jobs = Windlass(strict_values=strict)
    handle = jobs.job(kind="work")(lambda: repr(current_job().step("step", function))).enqueue()
    fake.run_all(jobs, raise_errors=False)
    return handle.result()


def test_step_that_would_change_makes_the_job_dead(windlass_fake):
    class Total:
        def __call__(self) -> Decimal:
            return Decimal("1.50")

    def price() -> Price:
        return Price(cents=5)

    def unknown() -> "OnlyForTypeCheckers":  # noqa: F821
        return Decimal("1.50")

    def unknown_but_plain() -> "OnlyForTypeCheckers":  # noqa: F821
        return {"a": 1}

    assert run_step(windlass_fake, Total()) == "Decimal('1.50')"
    assert run_step(windlass_fake, unknown_but_plain) == "{'a': 1}"
    amount = Decimal("1.50")
    assert run_step(windlass_fake, lambda: amount) == "Decimal('1.50')"
    assert run_step(windlass_fake, lambda: amount, strict=True) == "Decimal('1.50')"
    for function in (price, unknown):
        with pytest.raises(JobFailed, match="is dead: the step 'step' has run.* would arrive"):
            run_step(windlass_fake, function)


def test_refused_iterator_is_not_converted_to_an_empty_list(windlass_fake):
    with pytest.raises(JobFailed, match="the step 'step' has run"):
        run_step(windlass_fake, lambda: {"rows": iter([1])}, strict=True)


def test_strict_values_covers_messages_signals_and_saved_values(windlass_fake):
    jobs = Windlass(strict_values=True)

    @jobs.job
    def work():
        current_job().save("fine", [NOW])
        assert current_job().saved("fine") == [NOW]
        current_job().save("changed", {"rows": iter([1])})

    for handle in (work.enqueue(), work.handle(windlass_fake.jobs[0].id)):
        with pytest.raises(TypeError, match="at: .* datetime would arrive as str"):
            handle.signal("go", {"at": NOW})
    with pytest.raises(TypeError, match="invalid message: at: .* datetime"):
        jobs.publish("news", {"at": NOW})
    with pytest.raises(TypeError, match="rows: .* list_iterator would arrive as"):
        windlass_fake.run_all(jobs)
    jobs.publish("news", Row(1))
    Windlass().publish("news", Patch(name="Ada"))
    assert windlass_fake.published() == [
        {"id": 1, "path": ".", "body": "", "tags": []},
        {"name": "Ada", "active": True, "tags": [], "shopId": 0},
    ]


@pytest.mark.parametrize("strict", [False, True])
def test_key_that_no_parameter_takes_is_reported(windlass_fake, caplog, strict):
    old, new = Windlass(), Windlass(strict_values=strict)
    clean = old.job(kind="clean")(lambda days, Limit=1: None)

    @new.job(kind="clean")
    def renamed(keep_days: int = 30, limit: Annotated[int, Field(alias="Limit")] = 0) -> int:
        return keep_days + limit

    handles = [clean.enqueue(3650) for _ in range(2)]
    windlass_fake.run_all(new, raise_errors=False)
    problem = "the payload has the key 'days', which no parameter of renamed takes"
    if strict:
        assert problem in handles[0].status().reason
    else:
        assert (handles[1].result(), caplog.text.count(problem), len(caplog.records)) == (31, 1, 1)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="older versions evaluate annotations at the definition")
def test_annotations_may_name_classes_that_are_defined_later_or_never(windlass_fake):
    source = """
from dataclasses import dataclass
from decimal import Decimal
from windlass_queue import Windlass, current_job
jobs = Windlass()

def total(db: Session | None) -> Decimal:
    return Decimal("1.50")

@jobs.job
def ship(order: Order) -> str:
    return repr((order, current_job().step("total", total, None) * 2))

@dataclass
class Order:
    id: int
"""
    module = {"__name__": __name__}
    exec(source, module)  # noqa: S102
    handle = module["ship"].enqueue(module["Order"](1))
    windlass_fake.run_all(module["jobs"])
    assert handle.result() == "(Order(id=1), Decimal('3.00'))"


@pytest.mark.parametrize("strict", [False, True])
def test_expired_row_of_sqlmodel_is_refused(strict, windlass_fake):
    class Patient(BaseModel):
        phone: str | None = None

    @Windlass(strict_values=strict).job
    def remind(patient: Patient) -> None: ...

    row = Patient(phone="555")
    vars(row)["_sa_instance_state"] = SimpleNamespace(has_identity=True)
    del vars(row)["phone"]
    with pytest.raises(TypeError, match=r"patient\.phone: the attribute is not loaded"):
        remind.enqueue(row)
