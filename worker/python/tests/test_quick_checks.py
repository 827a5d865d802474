"""The shortcuts for arguments and simple models give the same payloads and errors as the full checks."""

import inspect
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, RootModel, field_serializer, field_validator

from windlass_queue._values import Signature
from windlass_queue._values.codec import Codec


class Simple(BaseModel):
    a: int = 0
    b: Any = None


class Child(Simple):
    pass


class Text(BaseModel):
    a: float = 0
    b: bytes | str = ""


class Open(Simple):
    model_config = ConfigDict(extra="allow")


class Private(Simple):
    _c: int = PrivateAttr(0)


class Renamed(BaseModel):
    model_config = ConfigDict(populate_by_name=True)
    a: int = Field(0, validation_alias="A")
    b: Any = None


class Excluded(Simple):
    a: int = Field(0, exclude=True)


class Growing(Simple):
    @field_validator("a")
    @classmethod
    def grow(cls, a):
        return a * 2


class Hidden(Simple):
    @field_serializer("b")
    def hide(self, b):
        return b if b == b else None  # noqa: PLR0124


MODELS = [Simple, Child, Text, Open, Private, Renamed, Excluded, Growing, Hidden]
VALUES = [0, 1, True, 1.0, float("nan"), 2**70, None, "a", "\ud800", b"a", bytearray(b"a"), [1], (1,), {1}, {1: 2}]
VALUES += [{"a": 1}, Simple(a=1, b=2)]


def outcome(codec, value):
    try:
        return repr(codec.encode_payload(value, None))
    except TypeError as error:
        return str(error)


def instances(cls):
    """Assignments are not validated, so a field can have any value."""
    yield cls()
    for name in "ab":
        for value in VALUES:
            setattr(model := cls(a=0, b="b"), name, value)
            yield model
    if cls in (Open, Private):
        setattr(model := cls(a=0, b="b"), "c" if cls is Open else "_c", (1,))
        yield model


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("cls", MODELS)
def test_model_has_the_outcome_of_the_full_comparison(cls, strict):
    for annotation in cls, Simple, Simple | Child, dict[str, cls], dict[str, Any], RootModel[cls]:
        quick, full = (Codec(annotation, "value", strict=strict) for _ in range(2))
        full._is_plain = lambda *_: False
        for model in instances(cls):
            for value in model, {"model": model}:
                assert outcome(quick, value) == outcome(full, value), (annotation, value)


def test_simple_model_needs_no_full_comparison(monkeypatch):
    monkeypatch.delattr(Codec, "_checked")
    assert Codec(Simple, "value", strict=True).encode(Simple(a=1, b=["b"])) == {"a": 1, "b": ["b"]}


def send(a, b=2, *, c, d=4, e=inspect): ...


@given(st.lists(st.integers(), max_size=3), st.dictionaries(st.sampled_from("abcdef"), st.integers()))
def test_arguments_are_bound_as_by_python(args, kwargs):
    try:
        expected = {"b": 2, "d": 4, **inspect.signature(send).bind(*args, **kwargs).arguments}
    except TypeError as error:
        with pytest.raises(TypeError) as caught:
            Signature(send).encode_arguments(args, kwargs)
        assert str(error) in str(caught.value)
    else:
        assert list(Signature(send).encode_arguments(args, kwargs).payload.items()) == sorted(expected.items())
