"""Describes an exception in JSON, and rebuilds one that the same `except` clause handles in a later run."""

import contextlib
import enum
import json
from types import SimpleNamespace
from typing import Any

import pydantic
from pydantic_core import PydanticCustomError

from .._core import members_of, safe_text
from .typed_values import SCALARS, TYPED, class_name, find_class, pack, unpack

ERROR_CHARACTERS_MAX = 2_000
#: Marks an exception inside an attribute. Its value is `None` for the one that has the attribute.
_ERROR = "windlass_error"
#: The size up to which the JSON of one argument list or attribute is kept.
_VALUE_CHARACTERS_MAX, _ERRORS_CHARACTERS_MAX = 2_000, 32_000
_ATTRIBUTES_MAX = 32
#: The number of levels of causes, and that of the members of an exception group.
_NESTED_MAX = 4
#: The attributes of built-in exceptions that are not in their `__dict__`.
_SLOTS = ("errno", "strerror", "filename")


def error_text(error: BaseException) -> str:
    return f"{type(error).__name__}: {_message(error)}"[:ERROR_CHARACTERS_MAX]


def _message(error: BaseException) -> str:
    is_validation = isinstance(error, pydantic.ValidationError)
    return safe_text(_validation_error(*_problems_of(error)) if is_validation else error)[:ERROR_CHARACTERS_MAX]


def _problems_of(error: Any) -> tuple[str, list[Any]]:
    """Describes an error of pydantic without its input values, which one kind of message quotes."""
    problems = error.errors()[:_ATTRIBUTES_MAX]
    texts = [
        "invalid tag" if it["type"] == "union_tag_invalid" else it["msg"][:ERROR_CHARACTERS_MAX] for it in problems
    ]
    return error.title, [[it["type"], text, it["loc"]] for it, text in zip(problems, texts, strict=True)]


def _validation_error(title: str, problems: list[Any]) -> Exception:
    """pydantic's class is written in Rust, and can be created only in this way."""
    lines: Any = [{"type": PydanticCustomError(*it[:2]), "loc": tuple(it[2]), "input": None} for it in problems]
    return pydantic.ValidationError.from_exception_data(title, lines, hide_input=True)


def describe_error(error: BaseException, depth: int = _NESTED_MAX) -> dict[str, Any]:
    if isinstance(error, pydantic.ValidationError):
        return {"problems": _problems_of(error)}
    lost: list[object] = []

    def describe(part: Any) -> Any:
        """Raises `TypeError` for anything else, even a subclass of `str`, because it may stand for a secret."""
        if isinstance(part, Exception) and (depth or part is error):
            return {_ERROR: None if part is error else describe_error(part, depth // 2)}
        if type(part) in (list, tuple):
            return [*map(describe, part)]
        if type(part) is dict:
            return members(part)
        if type(part).__module__ == "django.utils.functional" and type(part).__name__ == "__proxy__":
            return str(part)  # A translated message.
        if part is None or type(part) in (str, int, float, bool, *SCALARS) or isinstance(part, enum.Enum):
            return pack(part, is_strict=True)
        raise TypeError

    def members(values: dict[Any, Any]) -> dict[str, Any]:
        kept = {}
        for name, it in values.items():
            with contextlib.suppress(TypeError, ValueError, RecursionError):
                text = json.dumps({name: (plain := describe(it))}, allow_nan=False, ensure_ascii=False)
                if len(text.encode()) <= (_ERRORS_CHARACTERS_MAX if _ERROR in text else _VALUE_CHARACTERS_MAX):
                    kept[name] = plain
        lost.extend(values.keys() - kept)
        return kept

    slots = {name: it for name in _SLOTS if isinstance(error, OSError) and (it := getattr(error, name)) is not None}
    attributes = [*({"args": error.args} | slots | vars(error)).items()][:_ATTRIBUTES_MAX]
    kept = members(dict(attributes))
    # Handlers often test a number such as `error.response.status_code`. The object's texts may be secrets.
    objects = {name: found for name, it in attributes if name not in kept and (found := _numbers_of(it))}
    return {
        "classes": [class_name(it) for it in type(error).__mro__ if issubclass(it, Exception)],
        "args": kept.pop("args", [_message(error)]),
        "attributes": kept,
        "objects": objects,
        "is_whole": not lost,
        "cause": describe_error(error.__cause__, depth - 1) if depth and error.__cause__ else None,
        "members": [describe_error(it, 0) for it in members_of(error)[:depth]],
    }


def rebuild_error(saved: dict[str, Any], text: str) -> tuple[Exception, bool]:
    """Returns the error, and whether it has the class and all attributes of the original."""
    if "problems" in saved:
        return _validation_error(*saved["problems"]), False
    for index, name in enumerate(saved.get("classes", ())):
        # If the class is not loaded, or cannot be created without its constructor, a base class is used.
        with contextlib.suppress(Exception):
            error = _create(of := find_class(name, Exception), saved, text)
            try:
                str(error)
            except Exception:  # noqa: BLE001  Its `__str__` needs an attribute that was lost.
                members = {"__str__": lambda _: text.partition(": ")[2], "__repr__": lambda _: text}
                return _create(type(of.__name__, (of,), members), saved, text), False
            return error, saved["is_whole"] and not index
    return Exception(text), False


def _create(of: Any, saved: dict[str, Any], text: str) -> Exception:
    def rebuild(part: Any) -> Any:
        if isinstance(part, dict) and _ERROR in part:
            return rebuild_error(part[_ERROR], text)[0] if part[_ERROR] else error
        if isinstance(part, dict):
            return unpack(part) if TYPED in part else {name: rebuild(it) for name, it in part.items()}
        return [*map(rebuild, part)] if isinstance(part, list) else part

    members = [rebuild_error(it, text)[0] for it in saved["members"]]
    error: Exception = of.__new__(of, text, members) if members else of.__new__(of)
    objects = {name: SimpleNamespace(**it) for name, it in saved["objects"].items()}
    for attribute, value in (rebuild({"args": saved["args"]} | saved["attributes"]) | objects).items():
        object.__setattr__(error, attribute, value)
    if saved["cause"]:
        object.__setattr__(error, "__cause__", rebuild_error(saved["cause"], text)[0])
    return error


def _numbers_of(value: Any) -> dict[str, int]:
    with contextlib.suppress(TypeError):
        numbers = [(name, it) for name, it in vars(value).items() if isinstance(it, int) and name[0] != "_"]
        return dict(numbers[:_ATTRIBUTES_MAX])
    return {}
