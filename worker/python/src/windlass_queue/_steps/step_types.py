"""Encodes and decodes saved values, and finds the type that a `lambda` returns."""

import contextlib
import dis
import functools
import inspect
import types
from collections.abc import Callable
from typing import Any

from .._core import encode_json
from .._values import Codec, codec_of, decode, encode, result_codec, return_type, unwrap
from .typed_values import TYPED, pack, unpack

_LOADS = ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST", "LOAD_FAST_BORROW")
_PROLOGUE = ("RESUME", "COPY_FREE_VARS", "MAKE_CELL", "NOP", "EXTENDED_ARG", "NOT_TAKEN")


class StepType:
    """Encodes and decodes the values of one function."""

    def __init__(self, function: Callable[..., Any], is_strict: bool) -> None:
        self._function, self._is_strict = _callee(function) or function, is_strict
        self._is_inferred, self.codec = self._function is not function, result_codec(self._function, is_strict)

    def encode(self, value: Any) -> Any:
        return encode_saved(self.codec, value, self._is_strict)

    def decode(self, name: str, plain: Any) -> Any:
        try:
            return decode_saved(name, self.codec, plain)
        except TypeError:
            # A value that was stored without the inferred type has always been returned without it.
            if self._is_inferred:
                return unpack(plain)
            raise


def encode_saved(codec: Codec, value: Any, is_strict: bool) -> Any:
    """Stores the types with the value where the annotation does not restore them, as in `dict[str, Any]`."""
    untyped = codec_of(Any, is_strict)
    if codec is untyped:
        return encode(untyped, pack(value, is_strict))
    try:
        return encode(codec, value)
    except TypeError:
        # A serialiser must not be bypassed, because it may encrypt.
        with contextlib.suppress(TypeError):
            if is_strict and not codec.has_serialisers():
                plain = encode(untyped, pack(value, is_strict))
                if decode_saved("", codec, plain) == value:
                    return plain
        raise


def decode_saved(name: str, codec: Codec, plain: Any) -> Any:
    if TYPED.encode() not in encode_json(plain):
        return decode(name, codec, plain)
    if codec.annotation is Any or codec.has_untyped_parts():
        try:
            return codec.validate(unpack(plain))
        except TypeError as error:
            if codec.annotation is Any:
                raise TypeError(f"what the job has stored as {name!r} no longer fits its class: {error}") from None
    return decode(name, codec, unpack(plain, restores=False))


def _callee(function: Callable[..., Any]) -> Any:
    """Returns `ask` for `lambda: ask(1)`, if its return annotation can be evaluated."""
    inner = unwrap(function)
    if not inspect.isfunction(inner) or not (path := _called_path(inner.__code__)):
        return None
    # The lookup may fail, and the annotations of other libraries can raise anything.
    with contextlib.suppress(Exception):
        if return_type(inner) is Any:
            cells = dict(zip(inner.__code__.co_freevars, inner.__closure__ or (), strict=True))
            if path[0] in inner.__code__.co_varnames:
                callee = inspect.signature(inner).parameters[path[0]].default
            else:
                callee = cells[path[0]].cell_contents if path[0] in cells else inner.__globals__[path[0]]
            callee = functools.reduce(_attribute, path[1:], callee)
            if callee is not inspect.Parameter.empty and return_type(unwrap(callee)) is not Any:
                return callee
    return None


def _attribute(value: Any, name: str) -> Any:
    """Reads an attribute unless it is a property, which could query a database in every replay."""
    found = inspect.getattr_static(value, name)
    if isinstance(found, (staticmethod, classmethod)):
        return found.__func__
    if hasattr(type(found), "__get__") and not inspect.isfunction(found):
        raise AttributeError(name)
    return found


@functools.lru_cache(1_024)
def _called_path(code: types.CodeType) -> list[str]:
    """Returns `["a", "b"]` if the code does nothing but return `a.b(...)`."""
    path: list[str] = []
    depth, is_in_arguments, is_called = 0, False, False
    depths: dict[int, int] = {}
    for it in (it for it in dis.get_instructions(code) if it.opname not in _PROLOGUE):
        if is_called or it.opname.startswith("RETURN"):
            return path if is_called and it.opname == "RETURN_VALUE" else []
        depth = depths.get(it.offset, depth)
        if it.opcode in dis.hasjrel or it.opcode in dis.hasjabs:
            depths[it.argval] = depth + dis.stack_effect(it.opcode, it.arg, jump=True)
        depth += dis.stack_effect(it.opcode, it.arg, jump=False)
        if not is_in_arguments and it.opname in (("LOAD_ATTR", "LOAD_METHOD") if path else _LOADS):
            path.append(it.argval)
        elif path or it.opname != "PUSH_NULL":
            # Only the outermost call leaves a single value on the stack.
            is_in_arguments, is_called = True, depth <= 1
            if not path or (is_called and not it.opname.startswith("CALL")):
                return []
    return []
