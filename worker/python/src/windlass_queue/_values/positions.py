"""Finds out what an annotation says about one part of a value, by following pydantic's core schema."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

Schema = Mapping[str, Any]

_ANY: Schema = {"type": "any"}
#: The members of a schema that hold the schema that it wraps.
_WRAPPED = ("schema", "json_schema", "lax_schema", "arguments_schema")
#: Stands for every item of a collection whose items all have the same annotation.
_EVERY = object()


class Position:
    """The alternatives that the annotation allows at one place in a value."""

    def __init__(self, schemas: Iterable[Schema], definitions: dict[str, Schema]) -> None:
        self._definitions = definitions
        self._children: dict[object, Position] = {}
        self._keys: Position | None = None
        #: Whether a function, such as a validator, may change the value here.
        self.has_validator = False
        seen: set[int] = set()
        self._schemas = [found for schema in schemas for found in self._expand(schema, seen)]
        types = [schema["type"] for schema in self._schemas if schema["type"] != "none"]
        #: Whether the value arrives as plain JSON.
        self.is_untyped = "any" in types
        self.is_union = len(types) > 1
        self.is_typed_dict = "typed-dict" in types
        self._names: set[object] = set()
        for schema in self._schemas:
            self._names.update(_named_items(schema))

    def _expand(self, schema: Schema, seen: set[int]) -> Iterator[Schema]:
        if id(schema) in seen:
            return
        seen.add(id(schema))
        self._definitions.update((it["ref"], it) for it in schema.get("definitions", ()))
        self.has_validator |= schema.get("type", "").startswith("function-")
        inner: Iterable[Any] = [schema[name] for name in _WRAPPED if isinstance(schema.get(name), Mapping)][:1]
        if "schema_ref" in schema:
            inner = [self._definitions[schema["schema_ref"]]]
        elif schema.get("strict_schema", {"type": "chain"})["type"] != "chain":
            inner = [schema["strict_schema"]]  # The lax schema of a path is a union, although the annotation is none.
        elif "steps" in schema:
            inner = schema["steps"][:1]
        elif choices := schema.get("choices"):
            inner = choices.values() if isinstance(choices, Mapping) else choices
        if not inner:
            yield schema
        for item in inner:
            # A choice of a union may have a label.
            yield from self._expand(item[0] if isinstance(item, tuple) else item, seen)

    def child(self, key: object) -> Position:
        """Returns the position of a field, of the item at an index, or of the value of a key."""
        if self.is_untyped:
            return _UNTYPED
        if key not in self._names:
            key = _EVERY
        if key not in self._children:
            found = (_item(schema, key) for schema in self._schemas)
            self._children[key] = Position((schema for schema in found if schema is not None), self._definitions)
        return self._children[key]

    def keys(self) -> Position:
        """Returns the position of the keys of a mapping."""
        if self.is_untyped:
            return _UNTYPED
        if self._keys is None:
            self._keys = Position((it["keys_schema"] for it in self._schemas if "keys_schema" in it), self._definitions)
        return self._keys


def _named_items(schema: Schema) -> dict[object, Schema]:
    """Returns the schemas of the items that have their own annotation, by name and by index."""
    items = [] if schema["type"] != "arguments" else schema["arguments_schema"]
    items = schema.get("fields", schema.get("items_schema", items))
    if isinstance(items, list):
        return {**dict(enumerate(items)), **{item["name"]: item for item in items if "name" in item}}
    return dict(items) if "fields" in schema else {}


def _item(schema: Schema, key: object) -> Schema | None:
    if (named := _named_items(schema).get(key)) is not None:
        return named
    items = schema.get("items_schema")
    if isinstance(items, list):
        return items[schema["variadic_item_index"]] if "variadic_item_index" in schema else None
    if "fields" in schema:
        return schema.get("extras_schema", _ANY) if key is _EVERY else None
    return items or schema.get("values_schema")


_UNTYPED = Position([_ANY], {})
