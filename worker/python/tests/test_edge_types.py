"""A workflow does not pass a changed result to the next job in silence."""

import dataclasses
import enum
from collections.abc import Sequence
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID

import pydantic
import pytest

from windlass_queue import JobFailed, Windlass


class Invoice(pydantic.BaseModel):
    net: Decimal


class TaxedInvoice(Invoice):
    vat: Decimal


class Open(pydantic.BaseModel, extra="allow"):
    net: int


class TaxedOpen(Open):
    vat: int


@dataclasses.dataclass
class Point:
    x: int


class Total(TypedDict):
    amount: Decimal


class Size(str, enum.Enum):
    SMALL = "small"


CHANGED = [
    (Decimal, Any),
    (Decimal | None, object),
    (bytes, str | bytes),
    (bytes, str),
    (str, bytes),
    (datetime, str | datetime),
    (TaxedInvoice, Invoice),
    (list[TaxedInvoice], Sequence[Invoice] | None),
    (dict[str, datetime], dict),
    (dict[int, str], dict),
    (dict[UUID, str], Any),
    (list[date], Any),
    (tuple[int, int], Any),
    (Point, Any),
    (Total, Any),
]
ACCEPTED = [
    *((it, it) for it in (Decimal, bytes, Invoice, Total, tuple[int, Decimal], str | bytes, dict[UUID, list[date]])),
    *((it, Any) for it in (Any, None, int, Size, Literal["a"], list[str], dict[str, Any], list)),
    (dict[int, str], dict[int, Any]),
    (Any, Invoice),
    (dict, Invoice),
    (Invoice, dict),
    (str, Decimal),
    (UUID, str),
    (Decimal, Decimal | None),
    (Path, str | Path),
    (tuple[int, ...], Sequence[int]),
    (TaxedInvoice, Invoice | TaxedInvoice),
    (TaxedOpen, Open),
    (Decimal, Annotated[Any, pydantic.BeforeValidator(Decimal)]),
]


def pair(jobs, result, parameter):
    def first(): ...
    def second(value): ...

    first.__annotations__, second.__annotations__ = {"return": result}, {"value": parameter}
    return jobs.job(first), jobs.job(second)


@pytest.mark.parametrize(("result", "parameter"), CHANGED, ids=str)
def test_changed_result_is_refused_with_strict_values(result, parameter):
    jobs = Windlass(strict_values=True)
    first, second = pair(jobs, result, parameter)
    with pytest.raises(TypeError, match="the result of first would reach the parameter 'value' of second changed"):
        jobs.chain(first, second)
    flow = jobs.workflow()
    flow.add(second, flow.add(first.job()).on("death"))


@pytest.mark.parametrize(("result", "parameter"), ACCEPTED, ids=str)
def test_other_edges_are_accepted(result, parameter):
    jobs = Windlass(strict_values=True)
    first, second = pair(jobs, result, parameter)
    jobs.chain(first._job_with({}), second)


def test_changed_result_is_logged_once_without_strict_values(caplog):
    jobs = Windlass(strict_values=False)

    @jobs.job
    def price() -> Decimal: ...
    @jobs.many()
    def book(amounts): ...
    @jobs.job
    def ignore(_result): ...

    for receiver in (book, book, ignore):
        jobs.chain(price, receiver)
    [message] = caplog.messages
    assert "'amounts' of book changed: a value of the type Decimal would arrive as a string" in message


@pytest.mark.parametrize("is_strict", [False, True])
def test_subclass_of_the_return_type_makes_the_job_dead(windlass_fake, is_strict):
    jobs = Windlass(strict_values=is_strict)

    @jobs.job
    def invoice() -> Invoice:
        return TaxedInvoice(net=100, vat=19)

    handle = invoice.enqueue()
    windlass_fake.run_all(jobs, raise_errors=False)
    with pytest.raises(JobFailed, match="TaxedInvoice would arrive as"):
        handle.result(0)
