"""Validates the addresses and credentials of a server, and reads them from the environment."""

from __future__ import annotations

import dataclasses
import os
import re
import urllib.parse
from collections.abc import Sequence
from pathlib import Path

from .._quantities import comma_separated
from .tokens import Secret, namespace_of, read_token, token_for

DEFAULT_URL = "http://127.0.0.1:7420"


@dataclasses.dataclass(frozen=True, slots=True)
class Settings:
    """The addresses and credentials of a server. With slots, `vars` cannot show the token."""

    urls: tuple[str, ...]
    token: str | None = dataclasses.field(default=None, repr=False)
    tls_ca: str | None = None
    #: The time after which a request fails with `Unreachable`, in seconds.
    timeout: float = 5.0
    #: The absolute path of the file from which the token was read.
    token_file: str | None = None
    #: Whether this is one of the namespaces in `spread`, so that the file may list a token for each.
    is_spread: bool = False

    @property
    def namespace(self) -> str | None:
        """The namespace that all URLs name, or else the token. Without one, a proxy may select any namespace."""
        paths = (re.search(r"[^/]/n/([^/]+)$", url) for url in self.urls)
        names = {path and urllib.parse.unquote(path[1]) for path in paths}
        return (names.pop() if len(names) == 1 else None) or namespace_of(self.token)

    def with_current_token(self) -> Settings:
        """Reads the token file again. Raises `ValueError` if its contents cannot replace the token."""
        if self.token_file is None:
            return self
        token = _checked_token(read_token(self.token_file))
        current = dataclasses.replace(self, token=token_for(self.namespace or "", token) if self.is_spread else token)
        # The ids and leases of this process belong to its namespace, and its jobs must not reach another tenant.
        if current.namespace != self.namespace:
            raise ValueError("the token file now has a token of another namespace, which needs a restart")
        return current

    @classmethod
    def resolve(
        cls, url: str | Sequence[str] | None, secret: Secret, tls_ca: str | os.PathLike[str] | None, timeout: float
    ) -> Settings:
        """Validates the arguments, and reads those that are `None` from the environment."""
        tls_ca = _variable("WINDLASS_TLS_CA") if tls_ca is None else os.fspath(tls_ca)
        addresses = comma_separated((_variable("WINDLASS_URL") or DEFAULT_URL) if url is None else url)
        if not addresses:
            raise ValueError(f"the URL of the server is empty; write it as {DEFAULT_URL}")
        token, file = secret.reveal(), None
        if token is None:
            file = _variable("WINDLASS_ACCESS_TOKEN_FILE")
            token = read_token(file) if file else _variable("WINDLASS_ACCESS_TOKEN")
        urls = tuple(_base_url(address, "https" if tls_ca else "http") for address in addresses)
        # Links are not resolved, because a rotation may replace one.
        return cls(urls, _checked_token(token), tls_ca, timeout, file and str(Path(file).absolute()))


def _checked_token(text: str | None) -> str | None:
    token = _clean(text or "")
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the access token has characters that no token has; copy it again")
    return token or None


def _clean(text: str) -> str:
    text = text.lstrip("\ufeff").strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _variable(name: str) -> str | None:
    return _clean(os.environ.get(name, "")) or None


def _base_url(address: str, default_scheme: str) -> str:
    if "@" in address:
        raise ValueError("the URL of the server contains credentials; pass the token in WINDLASS_ACCESS_TOKEN")
    invalid = ValueError(f"{address!r} is not the URL of a server; write it as {DEFAULT_URL}")
    try:
        url = urllib.parse.urlsplit(address if "://" in address else f"{default_scheme}://{address}")
        _ = url.port, url.netloc.encode("idna")
    except ValueError:
        raise invalid from None
    if url.scheme not in ("http", "https") or not url.hostname or url.query or url.fragment:
        raise invalid
    if " " in address or not address.isprintable():
        raise invalid
    return f"{url.scheme}://{url.netloc.lower()}{url.path}".rstrip("/").removesuffix("/api/v1")
