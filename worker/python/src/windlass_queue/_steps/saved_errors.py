"""Describes an exception in JSON, and rebuilds one that the same `except` clause handles in a later run."""

import contextlib
import enum
import json
from types import SimpleNamespace
from typing import Any

from .._core import members_of, safe_text

ERROR_CHARACTERS_MAX = 2_000
#: The size up to which the JSON of one argument list or attribute is kept.
_VALUE_CHARACTERS_MAX = 2_000
_ATTRIBUTES_MAX = 32
#: The number of levels of causes, and that of the members of an exception group.
_NESTED_MAX = 4
#: The attributes of built-in exceptions that are not in their `__dict__`.
_SLOTS = ("errno", "strerror", "filename")


def error_text(error: BaseException) -> str:
    return f"{type(error).__name__}: {safe_text(error)}"[:ERROR_CHARACTERS_MAX]


def class_name(of: type) -> str:
    return f"{of.__module__}:{of.__qualname__}"


def find_class(name: str, base: type) -> Any:
    """Returns the newest loaded subclass with this name, or `None`. Stored data must not cause an import."""
    classes = [base]
    for parent in classes:
        classes += type.__subclasses__(parent)
    return next((it for it in reversed(classes) if class_name(it) == name), None)


def describe_error(error: BaseException, depth: int = _NESTED_MAX) -> dict[str, Any]:
    slots = {name: it for name in _SLOTS if isinstance(error, OSError) and (it := getattr(error, name)) is not None}
    attributes = [*(slots | vars(error)).items()][:_ATTRIBUTES_MAX]
    kept = {name: it for name, it in attributes if _is_simple(it)}
    # Handlers often test a number such as `error.response.status_code`. The object's texts may be secrets.
    objects = {name: found for name, it in attributes if name not in kept and (found := _numbers_of(it))}
    return {
        "classes": [class_name(it) for it in type(error).__mro__ if issubclass(it, Exception)],
        "args": error.args if _is_simple(error.args) else [safe_text(error)[:ERROR_CHARACTERS_MAX]],
        "attributes": kept,
        "objects": objects,
        "is_whole": len(kept) == len(attributes) and _is_simple(error.args),
        "cause": describe_error(error.__cause__, depth - 1) if depth and error.__cause__ else None,
        "members": [describe_error(it, 0) for it in members_of(error)[:depth]],
    }


def rebuild_error(saved: dict[str, Any], text: str) -> tuple[Exception, bool]:
    """Returns the error, and whether it has the class and all attributes of the original."""
    for index, name in enumerate(saved.get("classes", ())):
        # If the class is not loaded, or cannot be created without its constructor, a base class is used.
        with contextlib.suppress(AttributeError, TypeError, ValueError):
            of, members = find_class(name, Exception), [rebuild_error(it, text)[0] for it in saved["members"]]
            error: Exception = of.__new__(of, text, members) if members else of.__new__(of)
            objects = {name: SimpleNamespace(**it) for name, it in saved["objects"].items()}
            for attribute, value in ({"args": saved["args"]} | saved["attributes"] | objects).items():
                object.__setattr__(error, attribute, value)
            if saved["cause"]:
                object.__setattr__(error, "__cause__", rebuild_error(saved["cause"], text)[0])
            return error, saved["is_whole"] and not index
    return Exception(text), False


def _is_simple(value: Any) -> bool:
    """Whether JSON restores the value. A subclass of `str` does not count, because it may stand for a secret."""

    def is_plain(part: Any) -> bool:
        if type(part) in (list, tuple, dict):
            return all(map(is_plain, part.items() if type(part) is dict else part))
        return part is None or type(part) in (str, int, float, bool) or issubclass(type(part), enum.Enum)

    with contextlib.suppress(TypeError, ValueError, RecursionError):
        text = is_plain(value) and json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
        return bool(text and len(text) <= _VALUE_CHARACTERS_MAX)
    return False


def _numbers_of(value: Any) -> dict[str, int]:
    with contextlib.suppress(TypeError):
        numbers = [(name, it) for name, it in vars(value).items() if isinstance(it, int) and name[0] != "_"]
        return dict(numbers[:_ATTRIBUTES_MAX])
    return {}
