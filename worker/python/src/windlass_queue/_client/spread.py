"""The backend that spreads jobs over several namespaces."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar

from .._core import Flows, OutgoingSignal, stored_name
from .._errors import WindlassError, ignoring
from .._quantities import names
from .._transport import Settings, segment, token_for
from .backend import Prepared, Receipt, Server
from .rendezvous import Rendezvous, id_bytes, job_bytes
from .search import BulkAct, Search

P = ParamSpec("P")
T = TypeVar("T")

NAMESPACES_MAX = 64
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


def namespace_names(spread: str | Sequence[str]) -> list[str]:
    """Validates the argument `spread`, which is a list of names or a text with commas."""
    if not isinstance(spread, Sequence) or not all(isinstance(text, str) for text in spread):
        raise TypeError(f'spread must be a list of namespaces, such as ["orders-0", "orders-1"], not {spread!r}')
    found = [name for text in names(spread) for name in map(stored_name, text.split(",")) if name]
    if not 1 <= len(found) <= NAMESPACES_MAX:
        raise ValueError(f"spread must name 1 to {NAMESPACES_MAX} namespaces")
    for name in found:
        if not _NAME.fullmatch(name):
            rule = "up to 63 ASCII letters, digits and _ . - and begins with a letter or digit"
            raise ValueError(f"spread has {name!r}, but the name of a namespace has {rule}")
        if found.count(name) > 1:
            raise ValueError(f"spread names the namespace {name} twice")
    return found


def open_backend(settings: Settings, spread: Sequence[str] | None) -> Server | Spread:
    if spread is None:
        return Server(settings)
    servers = {name: Server(_in_namespace(settings, name)) for name in spread}
    return Spread(servers) if len(servers) > 1 else servers[spread[0]]


def needs_one_namespace(subject: str, first: Server) -> TypeError:
    advice = f"use Windlass({first.settings.urls[0]!r}) and so on"
    return TypeError(f"{subject} concerns one namespace, but the jobs are spread over several; {advice}")


def _in_namespace(settings: Settings, name: str) -> Settings:
    for url in settings.urls:
        if re.search(r"[^/]/n/[^/]+$", url):
            raise ValueError(f"spread cannot be combined with the namespace in {url}; list all namespaces in spread")
    urls = tuple(f"{url}/n/{name}" for url in settings.urls)
    return dataclasses.replace(settings, urls=urls, token=token_for(name, settings.token), is_spread=True)


def _in_any_namespace(method: Callable[Concatenate[Server, P], T]) -> Callable[Concatenate[Spread, P], T]:
    """Turns a method whose first argument is a job's id into one that searches all namespaces."""

    def search(spread: Spread, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return spread._search(id_bytes(str(args[0])), lambda server: method(server, *args, **kwargs))

    return search


class Spread:
    """Has a server for each namespace. Requests about a job search all of them, beginning with the most likely."""

    def __init__(self, servers: Mapping[str, Server]) -> None:
        #: In the order of the argument `spread`.
        self.servers = list(servers.values())
        self._by_name = servers
        self._rendezvous = Rendezvous(list(servers))

    def server_for(self, body: Mapping[str, Any], id: str) -> Server:
        """Returns the server that stores a job. `body` is that of `POST /jobs`."""
        return self._by_name[self._rendezvous.ranking(job_bytes(body, id))[0]]

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        """Inserts rows into the outbox, which feeds one namespace. All other jobs go to `server_for`."""
        return self.servers[0].enqueue(batch)

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        return await self.servers[0].aenqueue(batch)

    def publish_many(self, batch: Sequence[Prepared]) -> int:
        raise needs_one_namespace("publish_many", self.servers[0])

    def _search(self, data: bytes, request: Callable[[Server], T]) -> T:
        """Raises `not_found` only if every namespace says so, so that a job is not taken for lost during an outage."""
        errors = []
        for name in self._rendezvous.ranking(data):
            try:
                return request(self._by_name[name])
            except WindlassError as error:
                # These errors come from the namespace that has the job.
                if error.code in ("conflict", "queue_full"):
                    raise
                errors.append(error)
        raise _error_to_raise(errors)

    get = _in_any_namespace(Server.get)
    read_output = _in_any_namespace(Server.read_output)

    cancel = _in_any_namespace(Server.cancel)
    update = _in_any_namespace(Server.update)
    retry = _in_any_namespace(Server.retry)
    delete = _in_any_namespace(Server.delete)
    signal = _in_any_namespace(Server.signal)
    append = _in_any_namespace(Server.append)
    terminate = _in_any_namespace(Server.terminate)
    steps = _in_any_namespace(Server.steps)
    reset = _in_any_namespace(Server.reset)

    async def await_end(self, id: str, queue: str | None, wait: float) -> dict[str, Any] | None:
        errors = []
        for name in self._rendezvous.ranking(id_bytes(id)):
            try:
                return await self._by_name[name].await_end(id, queue, wait)
            except WindlassError as error:
                errors.append(error)
        raise _error_to_raise(errors)

    def find(self, body: dict[str, Any]) -> str | None:
        # The holder of the key may have a group, and so be in any namespace.
        with ignoring("not_found"):
            return str(self._search(job_bytes(body, ""), lambda it: it.request("POST", "/jobs/find", body))["id"])
        return None

    def signal_holder(self, lookup: dict[str, Any], signal: OutgoingSignal, append: bool) -> bool:
        return self._search(job_bytes(lookup, ""), lambda it: it.signal_holder(lookup, signal, append))

    def flows(self, name: str = "") -> Flows:
        return self._by_name[self._rendezvous.ranking(name.encode())[0]].flows()

    def purge(self, queue: str, all: bool) -> int:
        return sum(self._where_found(lambda server: server.purge(queue, all)).values())

    def pages(self, search: Search) -> Iterator[list[dict[str, Any]]]:
        return (page for server in self.servers for page in server.pages(search))

    def count(self, search: Search) -> int:
        return sum(server.count(search) for server in self.servers)

    def change_all(self, search: Search, act: BulkAct) -> int:
        return sum(server.change_all(search, act) for server in self.servers)

    def set_paused(self, queue: str, is_paused: bool) -> None:
        found = self._where_found(lambda server: server.set_paused(queue, is_paused))
        for server in self.servers:
            if is_paused and server not in found:
                # A later job would create the queue here, and run. Storing a default setting creates it now.
                server.request("PUT", f"/queues/{segment(queue)}/length", {})
                server.set_paused(queue, True)

    def _where_found(self, request: Callable[[Server], T]) -> dict[Server, T]:
        """Sends a request about a queue, which exists only in the namespaces that have had its jobs or settings."""
        results, errors = {}, []
        for server in self.servers:
            try:
                results[server] = request(server)
            except WindlassError as error:
                errors.append(error)
        if errors and (not results or _error_to_raise(errors).code != "not_found"):
            raise _error_to_raise(errors)
        return results


def _error_to_raise(errors: Sequence[WindlassError]) -> WindlassError:
    return next((error for error in errors if error.code != "not_found"), errors[0])
