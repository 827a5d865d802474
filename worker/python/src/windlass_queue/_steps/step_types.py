"""Finds the type of a step's value if its function has no return annotation, as a `lambda` cannot have."""

import contextlib
import dataclasses
import dis
import functools
import inspect
import types
from collections.abc import Callable
from typing import Any

import pydantic

from .._core import warn_once
from .._values import Codec, codec_of, decode, encode, result_codec, return_type, unwrap
from .saved_errors import class_name, find_class

#: A model, a dataclass or a list of them from a function of unknown type is saved as
#: `{"windlass_typed": [CLASS, VALUE]}`.
_TYPED = "windlass_typed"
_LOADS = ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST", "LOAD_FAST_BORROW")
_PROLOGUE = ("RESUME", "COPY_FREE_VARS", "MAKE_CELL", "NOP", "EXTENDED_ARG", "NOT_TAKEN")


class StepType:
    """Encodes and decodes the values of one function."""

    def __init__(self, function: Callable[..., Any], is_strict: bool) -> None:
        self._function, self._is_strict = _callee(function) or function, is_strict
        self._is_inferred, self.codec = self._function is not function, result_codec(self._function, is_strict)

    def encode(self, value: Any) -> Any:
        of = type(value[0] if (is_list := type(value) is list and bool(value)) else value)
        is_clear = not (is_list and issubclass(of, pydantic.RootModel))
        if _is_record(of) and is_clear and self.codec is codec_of(Any, self._is_strict):
            with contextlib.suppress(TypeError):
                return {_TYPED: [class_name(of), encode(_record_codec(of, is_list, self._is_strict), value)]}
        return encode(self.codec, value)

    def convert(self, value: Any) -> Any:
        return encode(result_codec(self._function), value)

    def decode(self, name: str, plain: Any) -> Any:
        try:
            return decode_saved(name, self.codec, plain, self._is_strict)
        except TypeError:
            # A value that was stored without the inferred type has always been returned as plain JSON.
            if self._is_inferred:
                return plain
            raise


def decode_saved(name: str, codec: Codec, plain: Any, is_strict: bool = False) -> Any:
    match plain:
        case {"windlass_typed": [str(of), value]}:
            plain = value
            is_untyped = codec is codec_of(Any, is_strict)
            if is_untyped and _is_record(found := find_class(of, pydantic.BaseModel) or find_class(of, object)):
                codec = _record_codec(found, isinstance(value, list) and not issubclass(found, pydantic.RootModel))
            elif is_untyped:
                # The step's function may have imported the class itself, and many handlers ignore the value.
                warn_once(of, "%s is not loaded, so the step %r returns plain JSON; annotate its function", name)
    return decode(name, codec, plain)


def _is_record(of: Any) -> bool:
    return of is not None and (issubclass(of, pydantic.BaseModel) or dataclasses.is_dataclass(of))


def _record_codec(of: Any, is_list: bool, is_strict: bool = False) -> Codec:
    return codec_of(list[of] if is_list else of, is_strict)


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
