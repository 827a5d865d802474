"""Stores the declarations of a starting worker in one namespace."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from .._declarations import Declaration, Declarations, refusal_of
from .._errors import WindlassError
from .._http import is_from_proxy, is_transient
from .connection import WorkerConnection, lacks_namespace, lacks_room
from .stored_settings import StoredSettings

log = logging.getLogger("windlass")


def is_outage(error: WindlassError) -> bool:
    return is_transient(error) or (is_from_proxy(error) and error.status >= 500)


class Declarer:
    """Keeps the declarations that the namespace does not have yet."""

    def __init__(self, server: WorkerConnection, declared: Sequence[Declarations], *, is_first: bool) -> None:
        self._server, self._declared, self._is_first = server, declared, is_first
        self._pending: list[tuple[str, Declaration]] = []
        self._denied: list[str] = []
        self._warnings: set[str] = set()
        #: Whether only declarations for which the server has no room are left.
        self.has_tried_all = False

    @property
    def is_done(self) -> bool:
        return self.has_tried_all and not self._pending

    def store(self) -> None:
        """Tries each declaration once. It raises in an outage, and can then be called again.

        A lack of room is no error, because the worker must take the jobs whose end frees the space.
        """
        if self.has_tried_all:
            return
        if not self._pending:
            self._pending = [it for declarations in self._declared for it in declarations.listed(self._is_first)]
        for declarations in self._declared if self._is_first else ():
            declarations.warn_about_foreign_schedules(self._server)
        self._store_pending()
        self.has_tried_all = True

    def retry(self) -> None:
        """Tries the refused declarations again. The worker is running jobs by now, so no error stops it."""
        try:
            self._store_pending()
        except WindlassError as error:
            if not is_outage(error) and not lacks_namespace(error):
                log.error("%s", error)

    def restore(self) -> bool:
        """Like `store`, for a namespace that was deleted. Returns `False` if it must be called again."""
        try:
            self.store()
        except WindlassError as error:
            # A fetch reports a refused token.
            if not is_outage(error) and not lacks_namespace(error) and error.status != 401:
                log.error("%s", error)
                # The other declarations are still stored.
                self.has_tried_all = not self._pending
        return self.has_tried_all

    def _store_pending(self) -> None:
        # An operator may have changed the settings since the last try.
        stored = StoredSettings(self._server, self._warn_once)
        for entry in list(self._pending):
            description, (path, body) = entry
            try:
                if path.startswith("/subscriptions/"):
                    self._add_topics(description, path, body)
                elif (harmless := stored.harmless_part(description, path, body)) is not None:
                    removal = stored.describe_removal(description, path, harmless)
                    self._server.request_if_room("PUT", path, harmless)
                    if removal is not None:
                        self._warn_once(removal)
            except WindlassError as error:
                if lacks_room(error):
                    text = f"the server has no room for {description}, so the worker takes jobs and stores it later"
                    self._warn_once(text, f": {error}")
                    continue
                if is_outage(error):
                    raise
                if error.status != 403:
                    if not lacks_namespace(error) and error.status != 401 and error.code != "malformed_response":
                        self._pending.remove(entry)
                    raise refusal_of(description, error) from None
                self._denied.append(description)
            self._pending.remove(entry)
        if self._denied:
            advice = "run `windlass-worker --apply` with an operator's token when you deploy"
            log.warning("the access token may not store %s; %s", ", ".join(self._denied), advice)
            self._denied = []

    def _add_topics(self, description: str, path: str, body: dict[str, Any]) -> None:
        """Removes no topic, because a worker of a newer release may have added it."""
        try:
            response = self._server.request_if_room("POST", f"{path}/topics", body)
        except WindlassError as error:
            if error.status not in (404, 405) or lacks_namespace(error):
                raise
            # An older server can only replace the topics.
            self._server.request_if_room("PUT", path, body)
            return
        if isinstance(response, dict) and (count := response.get("count")):
            advice = "`windlass-worker --apply` or apply() removes them"
            self._warn_once(f"{description} keeps topics that this worker does not declare ({count}); {advice}")

    def _warn_once(self, text: str, detail: str = "") -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            log.warning("%s%s", text, detail)
