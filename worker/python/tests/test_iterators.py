"""The items of an iterator arrive equal or are refused, whichever container holds it."""

import collections
import itertools
import math
import sqlite3
import subprocess
import sys
from collections.abc import Generator, Iterable
from dataclasses import make_dataclass
from typing import Annotated, Any, NamedTuple

import pydantic
import pytest
from typing_extensions import TypeAliasType, TypedDict

from windlass_queue import Windlass, current_job
from windlass_queue._values.codec import Codec

CLASSES = {
    "model": lambda hint: pydantic.create_model("Box", rows=(hint, ...)),
    "dataclass": lambda hint: make_dataclass("Box", [("rows", hint)], frozen=True, slots=True),
    "pydantic dataclass": lambda hint: pydantic.dataclasses.dataclass(make_dataclass("Box", [("rows", hint)])),
    "typed dict": lambda hint: TypedDict("Box", {"rows": hint}),
    "named tuple": lambda hint: NamedTuple("Box", [("rows", hint)]),
}
Hex = Annotated[
    int,
    pydantic.PlainSerializer(lambda it: f"{it:x}"),
    pydantic.BeforeValidator(lambda it: int(it, 16) if isinstance(it, str) else it),
]


@pytest.fixture(params=CLASSES)
def box_of(request):
    return CLASSES[request.param]


def encode(annotation, value, strict=False):
    return Codec(annotation, "value", strict=strict).encode(value)


def rows_of(plain):
    return plain["rows"] if isinstance(plain, dict) else plain[0]


@pytest.mark.parametrize("form", [list, iter, set])
@pytest.mark.parametrize(
    ("hint", "item"), [(str | bytes, b"hello"), (float | None, math.nan), (pydantic.SecretStr, pydantic.SecretStr("a"))]
)
def test_item_that_would_change_is_refused(box_of, form, hint, item):
    box = box_of(Iterable[hint])
    for strict in (False, True):
        with pytest.raises(TypeError, match="invalid value"):
            encode(box, box(rows=form([item])), strict)


@pytest.mark.parametrize("hint", [Iterable[int], Iterable[int] | None, Generator[int, None, None], list[int], Any])
def test_iterator_arrives_wherever_it_is_used(box_of, hint):
    box = box_of(hint)
    value = box(rows=(n for n in [1, 2]))
    assert [*map(rows_of, encode(list[box], [value, value]))] == [[1, 2], [1, 2]]


def test_value_can_be_sent_twice(box_of):
    box = box_of(dict[str, Iterable[Iterable[int]]])
    value = box(rows={"a": [[1], [2]]})
    assert rows_of(encode(box, value)) == rows_of(encode(Any, value)) == {"a": [[1], [2]]}


def test_items_keep_their_serialiser(box_of):
    box = box_of(Iterable[Hex])
    expected = pydantic.TypeAdapter(box).dump_python(box(rows=iter([255])), mode="json")
    assert encode(box, box(rows=iter([255]))) == expected


def test_iterators_in_other_places_are_checked():
    class Open(pydantic.BaseModel, extra="allow"): ...

    deep = iter([math.nan])
    for _ in range(20):
        deep = [deep]
    root = pydantic.RootModel[Iterable[float | None]]
    for annotation, value in [
        (TypeAliasType("Rows", Iterable[float | None]), [math.nan]),
        (Generator[float | None, None, None], [math.nan]),
        (root, root([math.nan])),
        (Open, Open(rows=iter([math.nan]))),
        (Any, collections.OrderedDict(rows=iter([math.nan]))),
        (collections.deque[Any], collections.deque([iter([math.nan])])),
        (Any, deep),
    ]:
        with pytest.raises(TypeError, match="nan"):
            encode(annotation, value)


def test_generator_may_reuse_its_item():
    row = CLASSES["model"](int)(rows=0)
    box = CLASSES["model"](Iterable[type(row)])
    assert rows_of(encode(box, box(rows=(row for row.rows in [1, 2])))) == [{"rows": 1}, {"rows": 2}]


def test_excluded_field_is_not_read():
    class Counter(pydantic.BaseModel):
        ids: Any = pydantic.Field(default_factory=lambda: itertools.repeat(1, 3), exclude=True)

    assert encode(Counter, counter := Counter()) == {}
    assert isinstance(counter.ids, itertools.repeat)


def test_value_with_many_cycles_is_refused():
    # A regression would allocate without end, in code that no signal interrupts.
    program = """
import faulthandler, pathlib, pytest, typing
from windlass_queue._values.codec import Codec
faulthandler.dump_traceback_later(5, exit=True)
for leaf in (1, pathlib.Path()):
    nodes = [[leaf] for _ in range(20)]
    for node in nodes:
        node += nodes
    with pytest.raises(TypeError, match="Circular"):
        Codec(typing.Any, "value").encode(nodes)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


class Invoice(pydantic.BaseModel):
    lines: Iterable[int]


def failing(*items):
    yield from items
    raise ConnectionError("database away")


def closed_cursor():
    cursor = sqlite3.connect(":memory:").execute("SELECT 1")
    cursor.connection.close()
    return cursor


@pytest.mark.parametrize("strict", [False, True])
def test_result_fails_the_attempt_only_if_its_generator_has_not_finished(windlass_fake, strict):
    jobs, used = Windlass(strict_values=strict), Invoice(lines=[1])
    list(used.lines)
    results = [Invoice(lines=it) for it in (failing(1), (it for it in ["x", 2]), [1], ["x"])] + [used, closed_cursor()]

    @jobs.job(max_attempts=1)
    def bill(index: int) -> Invoice:
        return results[index]

    handles = [bill.enqueue(index) for index in range(6)]
    windlass_fake.run_all(jobs, raise_errors=False)
    assert [it.status().state == "dead" for it in handles] == [True, True, strict, True, strict, True]
    assert ["cannot be stored" in it.status().reason for it in handles] == [False, False, strict, True, strict, True]
    assert strict or "database away" in handles[0].status().reason


@pytest.mark.parametrize("is_async", [False, True])
def test_error_of_a_generator_is_an_error_of_the_step(windlass_fake, is_async):
    jobs, values = (
        Windlass(strict_values=False),
        [Invoice(lines=failing(1)), Invoice(lines=[1, 2]), Invoice(lines=(it for it in "x"))],
    )

    def load() -> Invoice:
        return values.pop(0)

    async def aload() -> Invoice:
        return load()

    @jobs.job
    async def bill() -> None:
        job, function = current_job(), aload if is_async else load
        with pytest.raises(ConnectionError):
            await job.astep("load", function)
        assert list((await job.astep("load", function)).lines) == [1, 2]
        await job.astep("invalid", function)

    handle = bill.enqueue()
    windlass_fake.run_all(jobs, raise_errors=False)
    assert "'invalid' has run, but its value was not saved" in handle.status().reason


def test_payload_whose_items_are_gone_is_refused(windlass_fake):
    jobs = Windlass(strict_values=False)
    for send in (jobs.job(kind="k")(lambda value: None).enqueue, lambda value: jobs.publish("a", value)):
        shared, generator = Invoice(lines=[1]), (it for it in [1])
        send([shared.model_copy(), generator])
        for value in [shared, generator, failing(1), Invoice(lines=failing()), Invoice(lines=[1, "x", 3])] * 2:
            with pytest.raises(TypeError, match="reading the"):
                send(value)


def test_rest_of_an_iterator_can_be_sent():
    next((invoice := Invoice(lines=[1, 2])).lines)
    assert Codec(Invoice, "value").encode_payload(invoice, None)[0] == {"lines": [2]}


@pytest.mark.parametrize("form", [list, set])
def test_generator_may_reuse_a_buffer(box_of, form):
    box, buffer = box_of(Any), form()

    def pages():
        for number in (1, 2):
            buffer.add(number) if form is set else buffer.append(number)
            yield box(rows=buffer)
            buffer.clear()

    assert [*map(rows_of, encode(Iterable[box], pages()))] == [[1], [2]]
