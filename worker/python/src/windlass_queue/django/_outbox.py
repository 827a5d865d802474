"""Reads the project's outbox table, and finds out whether its rows reach the server."""

from __future__ import annotations

import contextlib
import json
import threading
import time
from collections.abc import Iterator
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import Error, connections

from .._client import redirected
from .._core import in_daemon_thread, log, start_thread
from .._transactions import ADVICE, find_problem
from ._client import windlass_of
from ._settings import Entry, entries, entry_for
from ._unsent import enqueued_ms, find_row

#: A row that has waited this long is reported, and the worker looks for one at this interval, in seconds.
_ROW_AGE_MAX = _WATCH_INTERVAL = 60
#: How long `find` waits for the server to take a row, in seconds.
_ARRIVAL_WAIT = 1.0


def _select(alias: str, statement: str, parameters: list[Any]) -> Any:
    """Returns the first row, or `None` if there is none or the role may only insert."""
    with connections[alias].cursor() as cursor:
        # A refused statement would abort the application's transaction.
        cursor.execute("SELECT has_table_privilege(to_regclass('windlass_outbox'), 'SELECT')")
        if not cursor.fetchone()[0]:
            return None
        cursor.execute(statement, parameters)
        return cursor.fetchone()


def read_job(alias: str, id: str) -> dict[str, Any] | None:
    """Returns a row that the server has not taken yet, in the form of a job."""
    row = _select(alias, "SELECT CAST(job AS text), at, refused FROM windlass_outbox WHERE id = %s", [id])
    if row is None:
        return None
    body, at, refused = row
    return _as_job(id, body, at.timestamp() * 1000, refused)


def read_unsent_job(id: str) -> dict[str, Any] | None:
    """Like `read_job`, for the table `windlass_unsent`."""
    row = find_row(id)
    return row and _as_job(id, bytes(row.body), enqueued_ms(row), row.refused)


def _as_job(id: str, body: str | bytes, enqueued_at: float, refused: str | None) -> dict[str, Any]:
    defaults = {"kind": "", "payload": None, "queue": "default", "priority": 0}
    job: dict[str, Any] = defaults | json.loads(body)
    return job | {
        "id": id,
        "state": "ready" if refused is None else "dead",
        "reason": refused or "",
        "enqueued_at": enqueued_at,
        "ended_at": None,
        "attempts": [],
        "result": None,
    }


def has_row(id: str) -> bool:
    """Uses a thread with its own connection, because the caller may be in a transaction or outside Django's threads."""

    def read(alias: str) -> object:
        with contextlib.closing(connections[alias]):
            return _select(alias, "SELECT 1 FROM windlass_outbox WHERE id = %s AND refused IS NULL", [id])

    if (row := find_row(id)) is not None:
        return row.refused is None
    aliases = {alias for entry in entries() if (alias := entry.outbox())}
    return redirected() is None and in_daemon_thread(lambda: any(map(read, aliases))).result()


def _outbox_of_jobs() -> str | None:
    return entry_for("default").outbox() if redirected() is None else None


def wait_for_unique_rows(queue: str) -> bool:
    """Delays `find`, because the server knows the unique key of a job only once it has taken the row."""
    if (alias := _outbox_of_jobs()) is None:
        return False
    # The text is searched because PostgreSQL's JSON operators fail on a payload with \u0000. The caller's own rows are
    # newer than its transaction. At a higher isolation level, the caller would never see a row disappear.
    newest = (
        "SELECT seq FROM windlass_outbox WHERE current_setting('transaction_isolation') = 'read committed' "
        "AND refused IS NULL AND at < transaction_timestamp() AND strpos(CAST(job AS text), 'unique') > 0 "
        "AND strpos(CAST(job AS text), %s) > 0 ORDER BY seq DESC LIMIT 1"
    )
    with contextlib.suppress(Error, SynchronousOnlyOperation):  # `find` itself needs no database.
        row = _select(alias, newest, [json.dumps(queue, ensure_ascii=False)])
        deadline = time.monotonic() + _ARRIVAL_WAIT
        while row is not None and time.monotonic() < deadline:
            time.sleep(_ARRIVAL_WAIT / 40)
            row = _select(alias, "SELECT seq FROM windlass_outbox WHERE seq = %s AND refused IS NULL", [row[0]])
        return row is not None
    return False


async def await_unique_rows(queue: str) -> bool:
    """Like `wait_for_unique_rows`, in the thread that has Django's connection."""
    return _outbox_of_jobs() is not None and await sync_to_async(wait_for_unique_rows)(queue)


def find_unread(entry: Entry, *, reads_table: bool) -> str | None:
    """Returns why the rows of the entry's outbox do not become jobs."""
    if (alias := entry.outbox()) is None or redirected() is not None:
        return None
    with contextlib.suppress(Error):
        if reads_table and "windlass_outbox" not in connections[alias].introspection.table_names():
            return None  # `migrate` runs the checks before it creates the table.
    name = connections[alias].settings_dict["NAME"]
    # No server reads the database of a test run, and the name of a PostgreSQL service is not in the settings.
    database = name if name and not name.startswith("test_") else None
    problems = [find_problem(server, database) for server in windlass_of(entry)._servers()]
    problem = problems[0] if all(problems) else _find_old_row(alias) if reads_table else None
    return problem and f"tasks are written to the outbox of the database {alias!r}, but {problem}"


def _find_old_row(alias: str) -> str | None:
    """It needs no request, and also finds a server that reads the table of another schema."""
    statement = (
        "SELECT nspname FROM (SELECT at, tableoid AS id FROM windlass_outbox WHERE refused IS NULL ORDER BY seq LIMIT 1) "
        "AS oldest JOIN pg_class ON pg_class.oid = id JOIN pg_namespace ON pg_namespace.oid = relnamespace "
        "WHERE at < now() - %s * interval '1 second'"
    )
    with contextlib.suppress(Error):  # Tasks and other checks report a database that is unavailable.
        if row := _select(alias, statement, [_ROW_AGE_MAX]):
            cause = f"a row of {row[0]}.windlass_outbox has waited for more than {_ROW_AGE_MAX} s"
            return f"{cause}; see `windlass outbox list`, and if no server reads that table, {ADVICE} and schema"
    return None


@contextlib.contextmanager
def watching_outboxes() -> Iterator[None]:
    """Logs each new problem while the block runs."""
    finished = threading.Event()

    def watch() -> None:
        known: set[str | None] = set()
        while not finished.is_set():
            found = {find_unread(entry, reads_table=True) for entry in entries()}
            connections.close_all()
            for problem in filter(None, found - known):
                log.warning("%s", problem)
            known = found
            finished.wait(_WATCH_INTERVAL)

    start_thread("outbox", watch)
    try:
        yield
    finally:
        finished.set()
