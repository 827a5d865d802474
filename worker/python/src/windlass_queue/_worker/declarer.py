"""Stores the declarations of a starting worker in one namespace."""

import time
from collections.abc import Sequence
from typing import Any

from .._core import log
from .._declarations import Declarations, StoredSettings, refusal_of
from .._errors import WindlassError, is_from_proxy, is_outage
from .connection import WorkerConnection

#: The pause between two tries of the declarations for which the server has no room, in seconds.
DECLARE_PAUSE = 5.0


class Declarer:
    """Stores the declarations in one namespace, and retries those that the server could not take."""

    def __init__(
        self, server: WorkerConnection, declared: Sequence[Declarations], is_first: bool, at_start: bool
    ) -> None:
        self._server, self._declared, self._is_first = server, declared, is_first
        self._all = [it for owner in declared for it in owner.listed(is_first)]
        self.pending = list(self._all) if at_start else []
        self._warnings: set[str] = set()
        self._has_started, self._next_try = False, 0.0

    def store(self) -> bool:
        """Tries to store the pending declarations, and returns whether the worker may fetch.

        It raises only while the worker is starting. An outage delays the start. A full store does not,
        because the worker must run jobs in order to free space.
        """
        if self._server.was_deleted:
            # Every process declares again after a deletion, because the one that declared at the start may no
            # longer exist.
            self._server.was_deleted, self.pending, self._next_try = False, list(self._all), 0.0
        if self.pending and time.monotonic() >= self._next_try:
            try:
                self._store_pending()
            except WindlassError as error:
                if not self._has_started and not _is_away(error):
                    raise
                self._warn_once("cannot store the subscriptions, schedules and limits", f" ({error}); retrying")
                return self._has_started
            self._next_try = time.monotonic() + DECLARE_PAUSE
        self._has_started = True
        return True

    def _store_pending(self) -> None:
        for owner in self._declared if self._is_first and not self._has_started else ():
            owner.warn_about_foreign_schedules(self._server)
        stored, denied = StoredSettings(self._server, self._warn_once), []
        for entry in list(self.pending):
            description, (path, body) = entry
            try:
                if path.startswith("/queues/"):
                    stored.declare(description, path, body)
                elif path.startswith("/subscriptions/"):
                    self._add_topics(description, path, body)
                else:
                    self._server.request("PUT", path, body, may_repeat=is_outage)
            except WindlassError as error:
                if error.retry == "after_room":
                    text = f"the server has no room for {description}, so the worker takes jobs and stores it later"
                    self._warn_once(text, f": {error}")
                    continue
                if _is_away(error):
                    raise
                if error.status == 403:
                    denied.append(description)
                elif (
                    not self._has_started
                    or error.status == 401
                    or error.code in ("unknown_namespace", "malformed_response")
                ):
                    raise refusal_of(description, error) from None
                else:
                    log.error("%s", refusal_of(description, error))
            self.pending.remove(entry)
        if denied:
            advice = "run `windlass-worker --apply` with an operator's token when you deploy"
            log.warning("the access token may not store %s; %s", ", ".join(denied), advice)

    def _add_topics(self, description: str, path: str, body: dict[str, Any]) -> None:
        """Removes no topic, because a newer release of the application may have added it."""
        if count := self._server.request("POST", f"{path}/topics", body, may_repeat=is_outage)["count"]:
            advice = "`windlass-worker --apply` or apply() removes them"
            self._warn_once(f"{description} keeps topics that this worker does not declare ({count}); {advice}")

    def _warn_once(self, text: str, detail: str = "") -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            log.warning("%s%s", text, detail)


def _is_away(error: WindlassError) -> bool:
    return is_outage(error) or (is_from_proxy(error) and error.status >= 500)
