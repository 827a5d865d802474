"""Reads the table `windlass_unsent`, and sends the jobs that were not sent right after their commit.

Any number of processes may send a row, because the server recognises the job's id.
"""

import contextlib
import json
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from django.apps import apps
from django.db import Error, connections

from .._app import instances
from .._client import Server, redirected
from .._core import encode_json, in_daemon_thread, log, start_thread, warn_once
from .._errors import WindlassError, is_from_proxy, is_transient
from .._quantities import now_ms
from .._transport import Repeatable

#: The pause between two searches for rows, in seconds.
RESEND_PAUSE = 5.0

#: The clients that could not send a row of this process, and the databases that may still have such a row.
_failed_servers: dict[tuple[str, str], Server] = {}
_failed_aliases: set[str] = set()
_resender: threading.Thread | None = None
_has_failed = threading.Event()


def rows_of(alias: str) -> Any:
    # This module is imported before Django has loaded the models.
    return apps.get_model("windlass", "UnsentJob").objects.using(alias)


def writable_aliases() -> list[str]:
    """Returns the project's databases without the replicas, which Django knows only by their `MIRROR` for tests."""
    databases = connections.settings.items()
    return [alias for alias, it in databases if not it["TEST"]["MIRROR"] and not it["ENGINE"].endswith(".dummy")]


def lacks_table(alias: str) -> bool:
    with contextlib.suppress(Exception):  # Other code reports a database that is unavailable.
        return "windlass_unsent" not in connections[alias].introspection.table_names()
    return False


def missing_table(alias: str) -> str:
    command = "manage.py migrate" if alias == "default" else f"manage.py migrate --database {alias}"
    advice = f"run `{command}`, which applies the migration windlass.0002_unsent_job"
    return f"a job in a transaction needs the table windlass_unsent in the database {alias!r}; {advice}"


def address(server: Server) -> tuple[str, str]:
    return server.settings.urls[0], server.settings.namespace or "default"


def find_row(id: str) -> Any:
    """Returns the committed row of a job. It uses a thread, because the caller may be in a transaction."""

    def find() -> Any:
        for alias in writable_aliases():
            with contextlib.suppress(Error), contextlib.closing(connections[alias]):
                if row := rows_of(alias).filter(job_id=id).first():
                    return row
        return None

    return None if redirected() is not None else in_daemon_thread(find).result()


def is_final(error: WindlassError) -> bool:
    """Whether the server has refused the job itself. A wrong token, address or proxy can be repaired."""
    return error.status in (400, 404, 409, 413, 422) and not is_from_proxy(error) and error.code != "unknown_namespace"


def refuse(alias: str, row: Any, error: WindlassError) -> None:
    """Keeps the row, unless the application has asked for this refusal with `on_conflict`."""
    log.error("job %s was refused after the commit: %s", row.job_id, error)
    stored = rows_of(alias).filter(pk=row.pk)
    stored.delete() if error.code == "conflict" else stored.update(refused=str(error))


def resend_soon(alias: str, server: Server) -> None:
    """Makes a thread of this process send the rows, because the project may have no Python worker."""
    global _resender
    _failed_servers[address(server)] = server
    _failed_aliases.add(alias)
    _has_failed.set()
    if _resender is None or not _resender.is_alive():
        _resender = start_thread("unsent", _resend_failed)


def _resend_failed() -> None:
    while _has_failed.wait():
        time.sleep(RESEND_PAUSE / 5)
        _has_failed.clear()
        for alias in list(_failed_aliases):
            _failed_aliases.discard(alias)
            if not _resend(alias, ()):
                _failed_aliases.add(alias)
                _has_failed.set()


def start_resending(finished: threading.Event, servers: Sequence[Server]) -> None:
    """Starts the thread of a worker, which also finds the rows of processes that have died."""

    def resend() -> None:
        while redirected() is None and not finished.is_set():
            for alias in writable_aliases():
                _resend(alias, servers)
            finished.wait(RESEND_PAUSE)

    start_thread("unsent", resend)


def _resend(alias: str, own_servers: Sequence[Server]) -> bool:
    """Sends the due rows of one database in order. Returns whether the server has taken or refused all of them."""
    #: The servers and sequences whose later rows must wait.
    blocked: set[object] = set()
    try:
        waiting = rows_of(alias).filter(refused=None, due_ms__lte=now_ms()).order_by("pk")
        for pk, url, namespace, sequence in list(waiting.values_list("pk", "url", "namespace", "sequence")):
            # The row is read only now, because another process may have sent it.
            if blocked.isdisjoint([(url, namespace), sequence]) and (row := waiting.filter(pk=pk).first()):
                blocked.update(_resend_row(alias, row, own_servers))
    except Exception as error:  # noqa: BLE001  The thread must outlast a failure of the database.
        if not lacks_table(alias):  # The system check reports that.
            warn_once(alias, "the unsent jobs in the database %r cannot be sent: %s", error)
        return False
    finally:
        with contextlib.suppress(Error):
            connections[alias].close()
    return not blocked


def _resend_row(alias: str, row: Any, own_servers: Sequence[Server]) -> Iterable[object]:
    """Returns what must wait because of this row."""
    if (server := next(_servers_for(row, own_servers), None)) is None:
        advice = "create a Windlass for it in a module that the worker imports"
        warn_once(row.url, "jobs for the server %s wait in the table windlass_unsent; %s", advice)
        return []
    try:
        if (body := _aged(row)) is None:
            log.warning("job %s has expired before it could be sent", row.job_id)
        elif (response := server.request("POST", row.path, body)).get("other_kind") or response.get("other_payload"):
            raise WindlassError("its idempotency key belongs to another job", "idempotency_key_reused", 422)
    except WindlassError as error:
        if is_final(error):
            refuse(alias, row, error)
            return []
        warn_once(error.code, "jobs still wait in the table windlass_unsent (%s): %s", error)
        # A proxy may refuse only this job, for its content.
        return [(row.url, row.namespace) if is_transient(error) else row.pk if is_from_proxy(error) else row.sequence]
    rows_of(alias).filter(pk=row.pk).delete()
    return []


def _servers_for(row: Any, own_servers: Sequence[Server]) -> Iterator[Server]:
    def of_instances() -> Iterator[Server]:
        for app in list(instances):
            with contextlib.suppress(ValueError, TypeError):
                yield from app._servers()

    for server in (*_failed_servers.values(), *own_servers, *of_instances()):
        if address(server) == (row.url, row.namespace):
            yield server
    # The web process may reach the project's server by another address than the worker.
    yield from (it for it in own_servers if row.is_own_server and address(it)[1] == row.namespace)


def enqueued_ms(row: Any) -> int:
    return int(row.pk[:13])


def _aged(row: Any) -> Repeatable | None:
    """Returns the body with its delay and expiry counted from the enqueue, or `None` if the job has expired."""
    body, age = json.loads(bytes(row.body)), max(now_ms() - enqueued_ms(row), 0)
    for name in body.keys() & {"delay_ms", "expires_in_ms"}:
        body[name] = max(body[name] - age, 0)
    return None if body.get("expires_in_ms") == 0 else Repeatable(encode_json(body))
