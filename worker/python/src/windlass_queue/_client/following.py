"""Reads the events of jobs. The readers of a process share long polls."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from .._core import encode_json, in_thread, waiting_for_result, warn_if_blocking_worker
from .._errors import WindlassError, is_transient, malformed
from .._transport import Repeatable, Retries
from .waiter import settle
from .watcher import Watch, Watcher

#: The longest silence in a stream of server-sent events, in seconds. Proxies end idle responses.
KEEP_ALIVE = 15.0

#: An entry of the response to `POST /jobs/follow`.
Page = dict[str, Any]


class Feed(NamedTuple):
    """The first page of a job's events."""

    page: Page
    #: Starts a wait for the page after the given one. The second argument is `is_async`.
    watch: Callable[[Page, bool], Watch]


class Followers(Watcher):
    """A reader is part of a poll only while it waits for a page, so nothing is buffered for a slow one."""

    _pause, _jobs_max = 0.02, 256

    def _is_passed_on(self, error: Exception) -> bool:
        return True

    def _give_up(self, watches: list[Watch]) -> None:
        settle((it, RuntimeError("cannot start a thread to follow jobs")) for it in self._unasked)
        self._unasked.clear()

    def open(self, id: str, queue: str, offset: int) -> Feed:
        """Uses a request of its own, so that an invalid id or offset cannot fail the polls of other readers."""

        def watch(page: Page, is_async: bool) -> Watch:
            return self._add(Watch(id, queue, is_async, {"offset": page["offset"], "seen": page["seen"]}))

        page = self._poll([{"id": id, "queue": queue, "offset": offset}], 0).get(0)
        if not isinstance(page, dict):
            raise page or malformed("the response to POST /jobs/follow lacks the job")
        return Feed(page, watch)

    def _ask(self, watches: list[Watch], hold: float) -> list[tuple[Watch, object]]:
        pages = self._poll([{"id": it.id, "queue": it.queue, **(it.position or {})} for it in watches], hold)
        return [(watches[index], page) for index, page in pages.items()]

    def _poll(self, jobs: list[dict[str, Any]], hold: float) -> dict[int, Page | WindlassError]:
        body = Repeatable(encode_json({"jobs": jobs, "timeout_ms": int(hold * 1000)}))
        response = self._server.request("POST", "/jobs/follow", body, wait=hold)
        if not isinstance(response, dict) or "jobs" not in response:
            raise malformed("the response to POST /jobs/follow lacks jobs")
        return {it["index"]: _error(it["error"]) if "error" in it else it for it in response["jobs"]}


def _error(entry: dict[str, str]) -> WindlassError:
    return WindlassError(entry["message"], entry["code"], {"not_found": 404, "denied": 403}.get(entry["code"], 400))


class Reader:
    """Yields the events of one job in lists until its end, and an empty list after `silence` seconds without any."""

    def __init__(self, open: Callable[[int], Feed], offset: int | str | None, may_arrive: bool) -> None:
        if not (text := str(offset or 0).strip()).isdecimal():
            raise ValueError(f"offset must be the offset of an event, or 0 for the start, not {offset!r}")
        self._open = partial(open, int(text))
        self._page: Page = {"offset": int(text)}
        self._retries = Retries(lambda it: is_transient(it) or (may_arrive and it.code == "not_found"))
        self._has_ended, self._yielded_at = False, time.monotonic()

    def read(self, silence: float = math.inf) -> Iterator[list[Any]]:
        warn_if_blocking_worker()
        feed = None
        while not self._has_ended:
            page = None
            try:
                if feed is None:
                    page = (feed := self._open()).page
                else:
                    with waiting_for_result():
                        page = feed.watch(self._page, False).wait(silence)
            except WindlassError as error:
                if not (page := self._end_after(error, feed is not None or silence < math.inf)):
                    time.sleep(self._retries.pause_after(error))
            if (events := self._accept(page, silence)) is not None:
                yield events

    async def aread(self, silence: float = math.inf) -> AsyncIterator[list[Any]]:
        feed = None
        while not self._has_ended:
            page = None
            try:
                if feed is None:
                    page = (feed := await in_thread(self._open)).page
                else:
                    with waiting_for_result():
                        page = await feed.watch(self._page, True).await_(silence)
            except WindlassError as error:
                if not (page := self._end_after(error, feed is not None or silence < math.inf)):
                    await asyncio.sleep(self._retries.pause_after(error))
            if (events := self._accept(page, silence)) is not None:
                yield events

    def _end_after(self, error: WindlassError, needs_end: bool) -> Page | None:
        # The server refuses an id that is no UUID as `invalid` in a body, and as `malformed` in a path.
        if error.code not in ("not_found", "invalid", "malformed") or self._retries.may_repeat(error) or not needs_end:
            return None
        return {"events": [{"type": "end", "offset": self._page["offset"], "state": "deleted"}]}

    def _accept(self, page: Page | None, silence: float) -> list[Any] | None:
        events = []
        if page is not None:
            self._page, events, self._retries.failures = page, page["events"], 0
            self._has_ended = bool(events) and events[-1]["type"] == "end"
        if not events and time.monotonic() < self._yielded_at + silence:
            return None
        self._yielded_at = time.monotonic()
        return events


def as_sse(events: list[Any]) -> list[str]:
    return [f"id: {it['offset']}\ndata: {encode_json(it).decode()}\n\n" for it in events] or [": waiting\n\n"]
