"""Converts the values of an annotated type to and from plain JSON values."""

import collections
import contextlib
import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cached_property
from pathlib import PurePath
from typing import Any, NamedTuple

import pydantic
import pydantic_core

from .._core import Randomised, Unset, has_marks, without_marked
from .comparison import SECRETS, Comparison, at, check_validated, fingerprint, is_built_in
from .iterables import read_iterators, with_lists
from .models import Omitted, adjust, fingerprint_with_models, locate
from .normal_forms import normalize, sort_sets
from .positions import Position
from .randomised import randomised_parts

CONFIG = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")
#: A model keeps its own configuration, in which bytes are UTF-8 text by default.
_BINARY_ADVICE = '; for binary data, configure the model with ser_json_bytes="base64" and val_json_bytes="base64"'
#: The maximum number of invalid fields that one error message names.
_ERRORS_SHOWN_MAX = 5
#: The texts that pydantic writes in place of NaN, infinity, secrets and the lone surrogates of keys.
_LOSSY_MARKS = (b"null", b"NaN", b"Infinity", b'"None":', b"**********", "\ufffd".encode())
_SETS, _SERIALISERS = {"set", "frozenset"}, {"function-plain", "function-wrap"}
_SURROGATE = re.compile(r"[\ud800-\udfff]")


class Encoded(NamedTuple):
    payload: Any
    #: The defaults that the payload lacks.
    unset: Unset = ()
    randomised: Randomised = ()


class Codec:
    """Converts the values of one type. Errors are `TypeError`s that begin with `subject` and name the field.

    With `strict`, it also refuses the conversions that the manual lists. With `for_others`, it accepts a value that
    `decode` would refuse, because programs in other languages may read it.
    """

    def __init__(self, annotation: Any, subject: str, *, strict: bool = False, for_others: bool = False) -> None:
        self._subject, self._strict, self._for_others = subject, strict, for_others and not strict
        self._comparison = Comparison(strict)
        self.annotation = annotation = with_lists(annotation)
        try:
            # The tuple lets the configuration apply to models and dataclasses too, which refuse one of their own.
            self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(tuple[annotation], config=CONFIG)
        except pydantic.PydanticUserError as error:
            cause = error.message.partition(". ")[0]
            raise TypeError(f"{subject} cannot be sent as JSON ({cause}); use an id or plain data") from None

    def encode(self, value: Any) -> Any:
        """Validates a value and converts it to plain JSON values. Refuses one that `decode` would not restore."""
        return self.encode_with_unset(value)[0]

    def encode_with_unset(self, value: Any) -> tuple[Any, Unset]:
        omitted: Omitted = {}
        valid, plain, _ = self._encode(value, False, omitted)
        plain = sort_sets(valid, plain) if self._types & _SETS else plain
        return plain, list(locate(plain, omitted)) if omitted else ()

    def encode_payload(self, value: Any, normalized: Sequence[str] | None) -> Encoded:
        """Like `encode`, but also refuses a used iterator. `normalized` is the result of `normalized_paths`."""
        omitted: Omitted = {}
        valid, plain, data = self._encode(value, True, omitted)
        if normalized is not None:
            plain = normalize(valid, plain, normalized)
        if self._types & _SETS:
            sort_sets(valid, plain)
        randomised: Randomised = ()
        if self._types & _SERIALISERS and (again := self._dump((valid,))) != data:
            randomised = list(randomised_parts(valid, *(pydantic_core.from_json(it)[0] for it in (data, again))))
        return Encoded(plain, list(locate(plain, omitted)) if omitted else (), randomised)

    def _dump(self, valid: tuple[Any]) -> bytes:
        return self._adapter.serializer.to_json(valid, by_alias=True, round_trip=True, warnings=False)

    def _encode(self, value: Any, refuses_used: bool, omitted: Omitted) -> tuple[Any, Any, bytes]:
        """Returns the validated value, its plain form, and the JSON that pydantic has written."""
        try:
            if not self._strict and not is_built_in(value):
                value = read_iterators(value, refuses_used=refuses_used)
            valid = self._adapter.validator.validate_python((value,))
            if not self._strict and "generator" in self._types:
                valid = read_iterators(valid)
            data = self._dump(valid)
            plain = pydantic_core.from_json(data)[0]
            if not self._is_plain(value, data):
                if any(mark in data for mark in _LOSSY_MARKS):
                    # A set of models has no such form. The comparison covers its members.
                    with contextlib.suppress(TypeError):
                        dumped = self._adapter.dump_python(valid, round_trip=True, warnings=False)[0]
                        _refuse_lossy(read_iterators(dumped), ())
                if not self._strict:
                    check_validated(value, valid[0], self._position)
                plain = self._checked(value if self._strict else valid[0], valid[0], plain, data, omitted)
            return valid[0], plain, data
        except ValueError as error:
            raise self._invalid(error) from None

    def _is_plain(self, value: Any, data: bytes) -> bool:
        """A quick check that the value has only built-in types and simple models, and arrives exactly."""
        if (sent := self._fingerprint(value)) is None or b"NaN" in data or b"Infinity" in data:
            return False
        try:
            return sent == self._fingerprint(self._adapter.validator.validate_json(data)[0])
        except ValueError:
            return False

    def _checked(self, sent: Any, valid: Any, plain: Any, data: bytes, omitted: Omitted) -> Any:
        if "model" in self._types:
            adjusted = pydantic_core.from_json(data)[0]
            adjust(valid, adjusted, self._position, self._strict, omitted)
            if adjusted != plain:
                try:
                    self._check(sent, pydantic_core.to_json((adjusted,)))
                    return adjusted
                except ValueError:
                    # A union may need the omitted fields to choose the class.
                    if self._strict:
                        raise
                    omitted.clear()
        try:
            self._check(sent, data)
        except pydantic.ValidationError:
            if not self._for_others:
                raise
        return plain

    def _check(self, sent: Any, data: bytes) -> None:
        self._comparison.check(sent, self._adapter.validate_json(data)[0], self._position)

    @cached_property
    def _fingerprint(self) -> Callable[[Any], object]:
        # A serialiser can hide a lossy value, and `fingerprint` takes every buffer for bytes.
        has_simple_models = "model" in self._types and not self._types & {"bytes", *_SERIALISERS}
        return fingerprint_with_models if has_simple_models else fingerprint

    @cached_property
    def _position(self) -> Position:
        return Position([self._adapter.core_schema], {}).child(0)

    @cached_property
    def _types(self) -> set[str]:
        """The types of all parts of the schema."""
        return set(_types_in(self._adapter.core_schema))

    def has_serialisers(self) -> bool:
        return bool(self._types & _SERIALISERS)

    def has_untyped_parts(self) -> bool:
        return "any" in self._types

    def validate(self, value: Any) -> Any:
        try:
            return self._adapter.validate_python((value,))[0]
        except ValueError as error:
            raise self._invalid(error) from None

    def decode(self, value: Any) -> Any:
        """Validates plain JSON values and converts them to the type."""
        whole = self._decode(value)
        if has_marks(value):
            # The defaults in a result stay unset only if this reader has the same ones.
            with contextlib.suppress(Exception):
                if (given := self._decode(without_marked(value))) == whole:
                    return given
        return whole

    def _decode(self, value: Any) -> Any:
        try:
            # Strict models accept the JSON form of a date or UUID only if they read it from JSON text.
            return self._adapter.validate_json(pydantic_core.to_json((value,)))[0]
        except ValueError as error:
            raise self._invalid(error) from None

    def _invalid(self, error: ValueError) -> TypeError:
        if not isinstance(error, pydantic.ValidationError):
            advice = _BINARY_ADVICE if "invalid utf-8 sequence" in str(error) else ""
            return TypeError(f"invalid {self._subject}: {error}{advice}")
        problems = [at(problem["loc"][1:], _without_input(problem)) for problem in error.errors()[:_ERRORS_SHOWN_MAX]]
        return TypeError(f"invalid {self._subject}: {'; '.join(problems)}")


def _without_input(problem: pydantic_core.ErrorDetails) -> str:
    """Some of pydantic's messages quote the value, or a part of it."""
    if problem["type"] == "union_tag_invalid":
        return f"the tag is none of {problem['ctx']['expected_tags']}"
    return problem["msg"].partition(",")[0] if problem["type"].endswith("_parsing") else problem["msg"]


def _refuse_lossy(value: Any, path: tuple[object, ...]) -> None:
    if (isinstance(value, float) and not math.isfinite(value)) or (isinstance(value, Decimal) and value.is_nan()):
        raise ValueError(at(path, f"JSON cannot represent {value}"))
    if isinstance(value, SECRETS):
        raise ValueError(at(path, "a secret would arrive as asterisks; let the handler look it up"))  # noqa: TRY004
    if isinstance(value, (dict, list, tuple, set, frozenset, collections.deque)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(key, (str, PurePath)) and _SURROGATE.search(str(key)):
                raise ValueError(at(path, "a key has a lone surrogate, which UTF-8 cannot represent"))
            _refuse_lossy(key, path)
            _refuse_lossy(item, (*path, key))


def _types_in(schema: Any) -> Iterator[str]:
    if isinstance(schema, Mapping):
        if isinstance(name := schema.get("type"), str):
            yield name
        schema = list(schema.values())
    for part in schema if isinstance(schema, (list, tuple)) else ():
        yield from _types_in(part)
