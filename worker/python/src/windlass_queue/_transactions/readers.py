"""Finds out whether a server reads an outbox. A row that no server reads waits for ever without an error."""

import weakref

from .._core import log, start_thread
from .._errors import WindlassError
from .._transport import Connection

#: How long the server may take to list its outboxes, in seconds.
_TIMEOUT = 1.0
#: The databases that are checked for one server. An application may have a database for each tenant.
_CHECKED_MAX = 100
ADVICE = "start the server with --outbox and the URL of that database"

_checked: weakref.WeakKeyDictionary[Connection, set[str | None]] = weakref.WeakKeyDictionary()
#: The server logs each denied request, and Django's worker checks once a minute.
_denied: weakref.WeakSet[Connection] = weakref.WeakSet()


def _list_outboxes(server: Connection) -> list[tuple[str, str | None]]:
    """Returns the database and the error of each outbox. Producers and workers get only the databases' names."""
    try:
        if server not in _denied:
            return [(it["database"], it["error"]) for it in server.send("GET", "/outboxes", timeout=_TIMEOUT)]
    except WindlassError as error:
        if error.code != "denied":
            raise
        _denied.add(server)
    return [(name, None) for name in server.send("GET", "/outboxes/databases", timeout=_TIMEOUT)]


def find_problem(server: Connection, database: str | None = None, advice: str = ADVICE) -> str | None:
    """Returns why the server does not read the outbox of the database with this name, or of any database.

    It returns `None` if the server is unreachable or does not list its outboxes.
    """
    try:
        errors = _list_outboxes(server)
    except (WindlassError, TypeError, KeyError):
        return None
    subject = f"the server at {server.settings.urls[0]}"
    if (namespace := server.settings.namespace) is not None:
        subject = f"the namespace {namespace} of {subject}"
        advice = f'add the line "{namespace}/NAME URL" to --outbox-file, for a table that no other namespace reads'
    if not errors:
        return f"{subject} reads no outbox; {advice}"
    own = [error for url, error in errors if database is None or url.rpartition("/")[2] == database]
    if not own:
        return f"{subject} reads the outbox of {', '.join(url for url, _ in errors)}, and not of {database}; {advice}"
    return f"{subject} cannot read the outbox: {own[0]}" if all(own) else None


def warn_about(database: str | None, server: Connection, advice: str) -> None:
    """Warns once if rows were written to a database that the server does not read."""

    def check() -> None:
        if (problem := find_problem(server, database, advice)) is not None:
            log.warning("a job was written to the table windlass_outbox, but %s", problem)

    checked = _checked.setdefault(server, set())
    if database not in checked and len(checked) < _CHECKED_MAX:
        checked.add(database)
        start_thread("outbox", check)  # The caller's transaction must not depend on the server.
