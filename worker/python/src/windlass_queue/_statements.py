"""Guesses whether an SQL statement writes. A function that writes inside a `SELECT` cannot be recognised."""

from __future__ import annotations

import re

#: Text that is not part of the statement's own words: strings, quoted names and comments. Each may lack its end.
_SKIPPED = re.compile(r"""'[^']*'?|"[^"]*"?|--[^\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)
#: A verb at the start of a statement, or inside or after a `WITH` clause. `replace(...)` is also a function.
_WRITE = re.compile(
    r"(?:^|;) ?(?:insert|update|delete|merge|replace|truncate|call|do|copy [^ (]+ ?(?:\([^)]*\) ?)?from)\b"
    r"|[()] ?(?:insert into|delete from|merge into|update [^;()]*?\bset)\b",
    re.IGNORECASE,
)
#: A statement that defines or refreshes an object. Temporary objects are not meant to last, so `CREATE TEMP` is left
#: out, and so are `DROP` and `CREATE INDEX`, which may refer to them.
_DEFINITION = re.compile(
    r"(?:^|;) ?(?:create (?!(?:or replace |local |global |unique )?(?:temp|temporary|index)\b)"
    r"|alter |refresh |grant |revoke )",
    re.IGNORECASE,
)
#: How much of a statement is examined, in characters. The rest of a long one is nearly always data.
_EXAMINED_MAX = 4096


def is_write(statement: object, *, with_definitions: bool = True) -> bool:
    """Accepts text, bytes and the composed statements of psycopg."""
    if isinstance(statement, bytes):
        statement = statement[:_EXAMINED_MAX].decode(errors="replace")
    elif not isinstance(statement, str):
        try:
            statement = statement.as_string(None)  # type: ignore[attr-defined]
        except (AttributeError, TypeError, ValueError):
            return False
    words = _SKIPPED.sub(lambda found: "x" if found[0][0] in "'\"" else " ", str(statement)[:_EXAMINED_MAX])
    words = " ".join(words.split())
    return bool(_WRITE.search(words) or (with_definitions and _DEFINITION.search(words)))
