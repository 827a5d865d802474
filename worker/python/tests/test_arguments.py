"""An argument that would arrive changed is refused at the enqueue."""

import uuid
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar

import pytest
from pydantic import VERSION, BaseModel, Field

from windlass_queue import Windlass

T = TypeVar("T")
NEEDS_PYDANTIC_2_10 = pytest.mark.skipif(VERSION.startswith("2.9."), reason="pydantic 2.9 refuses this value")


@dataclass
class Cat:
    name: str


@dataclass
class Dog:
    name: str


@dataclass
class Bird:
    name: str
    kind: Literal["bird"] = "bird"


class Base(BaseModel):
    a: float


class Sub(Base):
    b: int


class Login(BaseModel):
    password: str = Field("", exclude=True)
    nonce: uuid.UUID = Field(default_factory=uuid.uuid4, exclude=True)


class Box(BaseModel, Generic[T]):
    item: T


def job_type(annotation):
    def take(value: annotation): ...

    return Windlass(strict_values=False).job(take)


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Cat | Dog, Dog("Rex"), "value: a Dog would arrive as a Cat"),
        (Base, Sub(a=1, b=2), "value: a Sub would arrive as a Base"),
        (dict[str, list[Base]], {"k": [Base(a=1), Sub(a=1, b=2)]}, "value.k.1: a Sub"),
        (Box[Base], {"item": Sub(a=1, b=2)}, "value.item: a Sub"),
        (Login, Login(password="real"), "value.password: the field has exclude=True"),
    ],
)
def test_changed_argument_is_refused(annotation, value, message):
    with pytest.raises(TypeError, match=message):
        job_type(annotation).job(value)


def test_changed_item_of_a_handler_for_many_jobs_is_refused():
    @Windlass().many()
    def feed(pets: list[Cat | Dog]) -> None: ...

    with pytest.raises(TypeError, match="payload of feed: a Dog would arrive as a Cat"):
        feed.job(Dog("Rex"))


@pytest.mark.parametrize(
    ("annotation", "value", "sent"),
    [
        (float, 1, 1.0),
        (Base, {"a": 1}, {"a": 1.0}),
        (Cat | Dog, Cat("Tom"), {"name": "Tom"}),
        (Cat | Bird, Bird("Tweety"), {"name": "Tweety", "kind": "bird"}),
        (Base | Sub, Sub(a=1, b=2), {"a": 1.0, "b": 2}),
        (Login, Login(), {}),
        (Box, Box[int](item=1), {"item": 1}),
        pytest.param(Box[int], Box(item=1), {"item": 1}, marks=NEEDS_PYDANTIC_2_10),
        (Box[Any], Box[Any](item=(Dog("Rex"),)), {"item": [{"name": "Rex"}]}),
    ],
)
def test_conversions_are_accepted(annotation, value, sent):
    assert job_type(annotation).job(value).payload == {"value": sent}
