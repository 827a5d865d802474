"""Stores the declarations of a starting worker in one namespace."""

import time
from collections.abc import Collection, Sequence
from typing import Literal

from .._core import log
from .._declarations import Declaration, Declarations, refusal_of
from .._errors import WindlassError, is_from_proxy, is_outage
from .connection import WorkerConnection

#: The pause between two tries of the declarations that are not stored, in seconds.
DECLARE_PAUSE = 5.0


class Declarer:
    """Stores the declarations in one namespace, and retries those that the server could not take.

    `queues` are those that the worker serves. `pending` selects the declarations to begin with: a process of a worker
    that stores none must still learn whether the limits and failure hooks are stored.
    """

    def __init__(
        self,
        server: WorkerConnection,
        declared: Sequence[Declarations],
        queues: Collection[str],
        *,
        is_first: bool,
        pending: Literal["all", "limits", "none"],
    ) -> None:
        self._server, self._queues, self._is_main = server, queues, pending == "all"
        self._owners = declared if is_first and self._is_main else ()
        self._all = [it for owner in declared for it in owner.listed(is_first, queues)]
        self.pending = [it for it in self._all if self._is_main or (pending == "limits" and self._is_needed(it))]
        self._warnings: set[str] = set()
        self._has_started, self._next_try = False, 0.0

    def _is_needed(self, declaration: Declaration) -> bool:
        """Whether the worker must take no jobs of a queue while the declaration is pending."""
        return bool(declaration.restricted(self._queues))

    def store(self) -> bool:
        """Tries to store the pending declarations, and returns whether the worker may fetch.

        It raises only while the worker is starting. An outage delays the start. A full store holds back only the
        queues with limits or hooks, because the worker must run jobs in order to free space.
        """
        if self._server.was_deleted:
            # Every process declares again after a deletion, because the one that declared at the start may no
            # longer exist.
            self._server.was_deleted, self.pending, self._next_try = False, list(self._all), 0.0
            self._is_main = True
        if self.pending and time.monotonic() >= self._next_try:
            try:
                self._store_pending()
            except WindlassError as error:
                if not self._has_started and not _is_away(error):
                    raise
                self._warn_once("cannot store the subscriptions, schedules and limits", f" ({error}); retrying")
                return self._has_started
            finally:
                self._hold_queues()
            self._next_try = time.monotonic() + DECLARE_PAUSE
        self._has_started = True
        return True

    def _hold_queues(self) -> None:
        held = {queue for it in self.pending for queue in it.restricted(self._queues)}
        for queue in self._server.held_queues - held:
            log.info("the declarations of the queue %s are stored, so the worker takes its jobs", queue)
        self._server.held_queues = held

    def _store_pending(self) -> None:
        for owner in () if self._has_started else self._owners:
            owner.refuse_foreign_schedules(self._server)
        denied = []
        for declaration in list(self.pending):
            try:
                if not self._send(declaration) and self._is_needed(declaration):
                    continue
            except WindlassError as error:
                refusal = refusal_of(declaration, error)
                if error.retry == "after_room":
                    text = f"the server has no room for {', '.join(declaration.descriptions)}; retrying"
                    self._warn_once(text, f" ({error})")
                    continue
                if _is_away(error):
                    raise
                is_fatal = error.status == 401 or error.code in ("unknown_namespace", "malformed_response")
                if error.status == 403 and not self._is_needed(declaration):
                    denied += declaration.descriptions
                elif is_fatal or not self._has_started:
                    raise refusal from None
                else:
                    self._warn_once(str(refusal))
                    if self._is_needed(declaration):
                        continue
            self.pending.remove(declaration)
        if denied:
            advice = "run `windlass-worker --apply` with an operator's token when you deploy"
            log.warning("the access token may not store %s; %s", ", ".join(denied), advice)

    def _send(self, declaration: Declaration) -> bool:
        """Returns `False` if a declared limit has no stored value."""
        descriptions, path, body, _ = declaration
        if declaration.has_outcomes():
            response = self._server.request("POST", path, body)
            for it in response["declarations"]:
                if it.get("warning") and (self._is_main or it["outcome"] == "stored"):
                    self._warn_once(it["warning"])
            return bool(response["may_work"])
        if path.startswith("/schedules/"):
            self._server.request("PUT", path, body)
        # A worker removes no topic, because a newer release of the application may have added it.
        elif count := self._server.request("POST", f"{path}/topics", body)["count"]:
            advice = "`windlass-worker --apply` or apply() removes them"
            self._warn_once(f"{descriptions[0]} keeps topics that this worker does not declare ({count}); {advice}")
        return True

    def _warn_once(self, text: str, detail: str = "") -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            log.warning("%s%s", text, detail)


def _is_away(error: WindlassError) -> bool:
    return is_outage(error) or (is_from_proxy(error) and error.status >= 500)
