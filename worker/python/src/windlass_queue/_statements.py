"""Guesses whether an SQL statement writes. A function that writes inside a `SELECT` cannot be recognised."""

from __future__ import annotations

import re
import weakref
from collections.abc import Iterable

from ._running import running

#: Text that is not part of the statement's own words: strings, quoted names and comments. Each may lack its end.
_SKIPPED = re.compile(r"""'[^']*'?|"[^"]*"?|--[^\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)
#: A verb at the start of a statement, or inside or after a `WITH` clause. `replace(...)` is also a function.
_WRITE = re.compile(
    r"(?:^|;) ?(?:insert|update|delete|merge|replace|truncate|call|do|copy [^ (]+ ?(?:\([^)]*\) ?)?from)\b"
    r"|[()] ?(?:insert into|delete from|merge into|update [^;()]*?\bset)\b"
)
_TEMPORARY = r"(?:local |global )?temp(?:orary)? "
_NAME = r'[\w$".]+'
_NAMES = rf"{_NAME}(?: ?, ?{_NAME})*"
#: The tables of a match of `_WRITE`.
_WRITTEN = re.compile(rf"[;() ]*(?!call|do)\w+ (?:(?:or \w+|ignore|into|from|table|only) )*({_NAMES})")
#: A statement that defines or refreshes a lasting object.
_DEFINITION = re.compile(
    rf"(?:^|;) ?(?:create (?!(?:or replace )?{_TEMPORARY}|(?:unique )?index\b)|select [^;]*?\binto (?!{_TEMPORARY})"
    r"|(?:alter(?! table )|refresh|grant|revoke|comment|reindex|cluster|reassign|import|security) )"
)
_CREATE_TEMPORARY = re.compile(
    rf"\b(?:create|replace|into) {_TEMPORARY}(?:recursive )?(?:table |view |sequence |trigger )?"
    rf"(?:if not exists )?({_NAME})"
)
_CREATE_INDEX = re.compile(rf"(?:^|;) ?create (?:unique )?index (?:({_NAME}) )*?on (?:only )?({_NAME})")
_DROP_OR_ALTER = re.compile(rf"(?:^|;) ?(?:drop \w+|alter table) (?:if exists )?(?:only )?({_NAMES})")
#: How much of a statement is examined, in characters. The rest of a long one is nearly always data.
_EXAMINED_MAX = 4096
#: Stands for the target of a write that counts whatever its name is.
_UNNAMED = "*"

#: The names of the temporary objects that each running job has created.
_temporary: weakref.WeakKeyDictionary[object, set[str]] = weakref.WeakKeyDictionary()


def targets_of(statement: object, *, with_definitions: bool = True) -> set[str]:
    """Returns the objects that a statement changes, for `has_lasting`, and records the temporary ones."""
    words = _words_of(statement)
    temporary = _temporary_names()
    temporary.update(map(_unquoted, _CREATE_TEMPORARY.findall(words)))
    writes = (_WRITTEN.match(words, it.start()) for it in _WRITE.finditer(words))
    targets = {_unquoted(name) for it in writes for name in (it[1] if it else _UNNAMED).split(",")}
    if not with_definitions:
        return targets
    if _DEFINITION.search(words):
        targets.add(_UNNAMED)
    for index, table in _CREATE_INDEX.findall(words):
        if has_lasting([_unquoted(table)]):
            targets.add(_UNNAMED)
        else:
            temporary.add(_unquoted(index))
    return targets | {_unquoted(name) for names in _DROP_OR_ALTER.findall(words) for name in names.split(",")}


def has_lasting(targets: Iterable[str]) -> bool:
    """Ask as late as possible, because `DROP TABLE IF EXISTS t` often precedes `CREATE TEMP TABLE t`."""
    return any(it.removeprefix("temp.") not in _temporary_names() and not it.startswith("pg_temp.") for it in targets)


def _temporary_names() -> set[str]:
    jobs, _ = running.get(((), False))
    return _temporary.setdefault(jobs[0], set()) if jobs else set()


def _unquoted(name: str) -> str:
    return name.strip().replace('"', "")


def _words_of(statement: object) -> str:
    """Accepts text, bytes and the composed statements of psycopg."""
    if isinstance(statement, bytes):
        statement = statement[:_EXAMINED_MAX].decode(errors="replace")
    elif not isinstance(statement, str):
        try:
            statement = statement.as_string(None)  # type: ignore[attr-defined]
        except (AttributeError, TypeError, ValueError):
            return ""
    return " ".join(_SKIPPED.sub(_masked, str(statement)[:_EXAMINED_MAX]).lower().split())


def _masked(found: re.Match[str]) -> str:
    """A quoted name stays recognisable, but becomes a single word."""
    text = found[0]
    return re.sub(r'[^\w"]', "_", text) if text[0] == '"' else "x" if text[0] == "'" else " "
