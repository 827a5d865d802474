"""Reads access tokens, and finds the namespaces that they name."""

import re
from pathlib import Path
from typing import Any

#: A larger token file is probably the wrong file.
_FILE_BYTES_MAX = 64 * 1024
#: The whole form is matched, because the configured admin token is arbitrary text, and its end must not reach a row.
_OF_NAMESPACE = re.compile(r"wl_[0-9A-Fa-f]{16}_[0-9A-Fa-f]{64}\.([A-Za-z0-9][A-Za-z0-9_.-]{0,62})")


class Secret:
    """Holds text with a token, so that `repr` and `vars` of its owner do not show it."""

    __slots__ = ("_text",)

    def __init__(self, text: str | None) -> None:
        self._text = text

    def __repr__(self) -> str:
        return "<secret>"

    def __reduce__(self) -> tuple[Any, ...]:
        # Programs pass their client to other processes, where it needs its token.
        return Secret, (self._text,)

    def reveal(self) -> str | None:
        return self._text


def namespace_of(token: str | None) -> str | None:
    """Returns `None` for a token of `default` and for a cluster token, which have the same form."""
    found = _OF_NAMESPACE.fullmatch(token or "")
    return found[1] if found else None


def token_for(name: str, text: str | None) -> str | None:
    """Picks a namespace's token from a list with commas. A token that names no namespace serves all the others."""
    tokens = [token.strip() for token in (text or "").split(",") if token.strip()]
    # The configured admin token is arbitrary text, which may contain commas.
    if len(tokens) < 2 or not all(token.startswith("wl_") for token in tokens):
        return text
    by_namespace = {token.partition(".")[2]: token for token in reversed(tokens)}
    if (token := by_namespace.get(name, by_namespace.get(""))) is None:
        raise ValueError(f"none of the access tokens is for the namespace {name}")
    return token


def read_token(file: str) -> str:
    try:
        with Path(file).open("rb") as stream:
            text = stream.read(_FILE_BYTES_MAX).decode("utf-8-sig").strip()
    except (OSError, UnicodeDecodeError) as error:
        cause = error if isinstance(error, OSError) else "it is not UTF-8"
        raise ValueError(f"the file in WINDLASS_ACCESS_TOKEN_FILE cannot be read: {cause}") from None
    if not text or text.startswith("{"):
        raise ValueError("the file in WINDLASS_ACCESS_TOKEN_FILE is empty or JSON; it must hold only the token")
    return text.splitlines()[0]
