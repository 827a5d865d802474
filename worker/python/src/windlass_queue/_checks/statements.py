"""Finds the objects that an SQL statement changes. It makes no guess about functions and procedures."""

import re
from collections.abc import Iterable

#: Text that is not part of the statement's own words: strings, quoted names and comments. Each may lack its end.
_SKIPPED = re.compile(r"""'[^']*'?|"[^"]*"?|--[^\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)
#: A verb at the start of a statement, or inside or after a `WITH` clause. `replace(...)` is also a function.
_WRITE = re.compile(
    r"(?:^|;) ?(?:insert|update|delete|merge|replace|truncate|do|notify|copy [^ (]+ ?(?:\([^)]*\) ?)?from)\b"
    r"|[()] ?(?:insert into|delete from|merge into|update [^;()]*?\bset)\b"
)
_TEMPORARY = r"(?:local |global )?temp(?:orary)? "
_NAME = r'[\w$".]+'
_NAMES = rf"{_NAME}(?: ?, ?{_NAME})*"
#: The tables of a match of `_WRITE`.
_WRITTEN = re.compile(rf"[;() ]*(?!do|notify)\w+ (?:(?:or \w+|ignore|into|from|table|only) )*({_NAMES})")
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
#: The functions of PostgreSQL whose effect a rollback undoes.
_WRITING_FUNCTION = re.compile(r"\b(?:pg_notify|lo_(?:from_bytea|put|create?|import|unlink)) ?\(")
_SAVEPOINT = re.compile(rf"(savepoint|release|rollback)(?: to)?(?: savepoint)? ({_NAME}) ?;?")
_END = re.compile(r"(?:commit|end|rollback)(?: and chain| ?; ?begin)? ?;?")
#: Stands for the target of a write that counts whatever its name is.
_UNNAMED = "*"


class Statement:
    """Accepts text, bytes and the composed statements of psycopg."""

    def __init__(self, statement: object) -> None:
        self._words = " ".join(_SKIPPED.sub(_masked, _text_of(statement)).lower().split())

    def targets(self, temporary: set[str], *, with_definitions: bool = True) -> set[str]:
        """Returns the objects that it changes, for `has_lasting`. Those that it creates are added to `temporary`."""
        words = self._words
        temporary.update(map(_unquoted, _CREATE_TEMPORARY.findall(words)))
        writes = (_WRITTEN.match(words, it.start()) for it in _WRITE.finditer(words))
        targets = {_unquoted(name) for it in writes for name in (it[1] if it else _UNNAMED).split(",")}
        if not with_definitions:
            return targets
        if _DEFINITION.search(words) or _WRITING_FUNCTION.search(words):
            targets.add(_UNNAMED)
        for index, table in _CREATE_INDEX.findall(words):
            if has_lasting([_unquoted(table)], temporary):
                targets.add(_UNNAMED)
            else:
                temporary.add(_unquoted(index))
        return targets | {_unquoted(name) for names in _DROP_OR_ALTER.findall(words) for name in names.split(",")}

    def counts_its_rows(self) -> bool:
        """Whether a count of 0 shows that it has written nothing. SQLite counts returned rows only as they are read."""
        is_one_write = self._words.startswith(("insert ", "update ", "delete "))
        return is_one_write and ";" not in self._words[:-1] and " returning " not in self._words

    def ends_transaction(self) -> bool:
        """Whether it commits or rolls back, which SQLAlchemy does not notice in raw SQL."""
        return bool(_END.fullmatch(self._words))

    def savepoint(self) -> tuple[str, str] | None:
        """Returns its first word and the name, if it sets, releases or returns to a savepoint."""
        found = _SAVEPOINT.fullmatch(self._words)
        return (found[1], _unquoted(found[2])) if found else None


def has_lasting(targets: Iterable[str], temporary: set[str]) -> bool:
    """Ask as late as possible, because `DROP TABLE IF EXISTS t` often precedes `CREATE TEMP TABLE t`."""
    return any(it.removeprefix("temp.") not in temporary and not it.startswith("pg_temp.") for it in list(targets))


def _unquoted(name: str) -> str:
    return name.strip().replace('"', "")


def _text_of(statement: object) -> str:
    if isinstance(statement, bytes):
        return statement.decode(errors="replace")
    try:
        return statement if isinstance(statement, str) else str(statement.as_string(None))  # type: ignore[attr-defined]
    except (AttributeError, TypeError, ValueError):
        return ""


def _masked(found: re.Match[str]) -> str:
    """A quoted name stays recognisable, but becomes a single word."""
    text = found[0]
    return re.sub(r'[^\w"]', "_", text) if text[0] == '"' else "x" if text[0] == "'" else " "
