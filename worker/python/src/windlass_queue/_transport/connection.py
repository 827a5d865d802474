"""Sends HTTP requests to the nodes of a server, with retries."""

import math
import os
import time
from collections.abc import Callable, Mapping
from importlib import metadata
from typing import Any, NamedTuple, TypeVar

from .._core import encode_json
from .._errors import Unreachable, WindlassError, is_outage, is_transient, malformed
from .failures import connection_error
from .frames import REQUEST_BYTES_MAX, FrameExchange
from .node import Exchange, Node, encode_headers
from .parsing import parse_response
from .paths import protect_names
from .race import SILENCE, UPLOAD_BYTES_PER_SECOND, Repeatable, race
from .response_keys import expected_key
from .retries import Retries
from .settings import Settings
from .upgrade import Upgrades

T = TypeVar("T")
#: Additional headers of one request.
Headers = Mapping[str, str] | None

try:
    VERSION = metadata.version("windlass-queue")
except metadata.PackageNotFoundError:
    VERSION = "unknown"
CLIENT_NAME = f"windlass-queue-python/{VERSION}"
#: The shortest timeout of a try, in seconds.
_TIMEOUT_MIN = 0.5
#: The connect timeout while another node or try remains, in seconds.
_CONNECT_TIMEOUT = 1.5
#: How long a download may stall, in seconds, in addition to the usual timeout.
_DOWNLOAD_STALL_MAX = 300


class _Request(NamedTuple):
    method: str
    path: str
    body: bytes | None
    timeout: float
    headers: Headers
    wait: float
    write: Callable[[bytes], object] | None = None
    begun: FrameExchange | None = None


class Connection:
    """Pools of connections to the nodes. Threads may share it, and it may be used after a fork."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._headers = {"Content-Type": "application/json", "User-Agent": CLIENT_NAME}
        #: The monotonic time at which the token was last replaced by the one in its file.
        self.token_changed_at = -math.inf
        self._node = 0
        #: The monotonic time of the last response that was not a transient error.
        self.responded_at = 0.0
        self._start_in_this_process()

    def _start_in_this_process(self) -> None:
        """Creates everything that a forked process must not share with its parent."""
        self._nodes = [Node(url, self.settings.tls_ca) for url in self.settings.urls]
        self._forget_upgrades()
        self._pid = os.getpid()

    def _forget_upgrades(self) -> None:
        self._upgrades = [Upgrades(node, self.settings) for node in self._nodes]

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            self._start_in_this_process()

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        wait: float = 0,
        since: float | None = None,
        headers: Headers = None,
        may_repeat: Callable[[WindlassError], bool] = is_outage,
        begun: FrameExchange | None = None,
    ) -> Any:
        """Sends a request to a path below `/api/v1`, and repeats it after transient errors until the timeout.

        `body` is a JSON value or encoded JSON. `wait` is the time for which the server may hold the request. `since`
        is the monotonic time at which the request began to wait for a thread. That wait counts towards the timeout
        only while no other request gets a response. `begun` is the first try, if `send_frame` has begun it.
        """

        def send(timeout: float) -> Any:
            nonlocal begun
            first, begun = begun, None
            return self.send(method, path, body, timeout, headers, wait, first)

        return self._repeat(send, since, may_repeat, has_begun=begun is not None)

    #: `request`, even if a subclass makes that wait for a free connection.
    request_at_once = request

    def send_frame(self, data: bytes) -> FrameExchange | None:
        """Begins to enqueue a job or a list of jobs on an upgraded connection. Returns `None` if none is idle."""
        return self._upgrades[self._node].send(data)

    def note_http_enqueue(self, size: int) -> None:
        """Opens an upgraded connection if later enqueues like this one are likely. `size` is that of its JSON."""
        if size <= REQUEST_BYTES_MAX:
            self._upgrades[self._node].open_if_useful(self._header_lines(None))

    def request_once(self, method: str, path: str, body: Any = None, *, wait: float = 0) -> Any:
        """Like `request`, but repeats the request only while it cannot have taken effect."""
        return self.request(method, path, body, wait=wait, may_repeat=lambda it: it.effect == "none" and is_outage(it))

    def download(self, path: str, write: Callable[[bytes], object]) -> None:
        """Passes a binary response to `write` in chunks. The request is repeated only until the response begins."""
        self._repeat(
            lambda timeout: self._exchange(_Request("GET", path, None, timeout, None, _DOWNLOAD_STALL_MAX, write))
        )

    def _repeat(
        self,
        send: Callable[[float], T],
        since: float | None = None,
        may_repeat: Callable[[WindlassError], bool] = is_transient,
        has_begun: bool = False,
    ) -> T:
        """Calls `send` with the remaining time until it succeeds or fails permanently."""
        deadline = (time.monotonic() if since is None else max(since, self.responded_at)) + self.settings.timeout
        if deadline <= time.monotonic() and not has_begun:
            raise Unreachable(f"the server at {self.settings.urls[self._node]} does not respond", "unreachable")
        retries = None
        while True:
            try:
                return send(max(deadline - time.monotonic(), _TIMEOUT_MIN))
            except WindlassError as error:
                retries = retries or Retries(may_repeat, deadline, len(self._nodes))
                time.sleep(retries.pause_after(error))

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        timeout: float = 5.0,
        headers: Headers = None,
        wait: float = 0,
        begun: FrameExchange | None = None,
    ) -> Any:
        """Sends a request once and returns the parsed response."""
        data = self.send_raw(method, path, body, timeout, headers, wait, begun)
        try:
            response = parse_response(data) if data else None
        except (ValueError, RecursionError) as error:
            raise malformed(f"the response to {method} {path} cannot be read ({error})") from None
        if (key := expected_key(method, path)) and not (isinstance(response, dict) and key in response):
            raise malformed(f"the response to {method} {path} lacks {key}")
        return response

    def send_raw(
        self,
        method: str,
        path: str,
        body: Any,
        timeout: float,
        headers: Headers = None,
        wait: float = 0,
        begun: FrameExchange | None = None,
    ) -> bytes:
        """Sends a request once and returns the body of the response."""
        data = body if body is None or isinstance(body, bytes) else encode_json(body)
        return self._exchange(_Request(method, protect_names(path), data, timeout, headers, wait, begun=begun))

    def _exchange(self, request: _Request) -> bytes:
        """Repeats the request once if the token was refused and its file has a new one."""
        token = (request.begun or self).settings.token
        try:
            return self._try(request)
        except WindlassError as error:
            if not (error.status == 401 or error.reason == "token_ended") or not self._replace_token(token, error):
                raise
        return self._try(request._replace(begun=None))

    def _replace_token(self, refused: str | None, error: WindlassError) -> bool:
        """Returns whether there is another token to try. Another thread may have read it already."""
        try:
            current = self.settings.with_current_token()
        except ValueError as problem:
            raise WindlassError(f"{error}; {problem}", error.code, error.status) from None
        if current.token == refused:
            return False
        self.token_changed_at, self.settings = time.monotonic(), current
        self._forget_upgrades()
        return True

    def _try(self, request: _Request) -> bytes:
        def send_copy(silent: Exchange) -> Exchange:
            self._avoid(silent.node)
            return self._begin(request._replace(timeout=max(deadline - time.monotonic(), _TIMEOUT_MIN)))

        deadline = time.monotonic() + request.timeout + request.wait
        silence = SILENCE + len(request.body or b"") // UPLOAD_BYTES_PER_SECOND
        may_copy = isinstance(request.body, Repeatable) or (request.method == "GET" and request.write is None)
        exchange = request.begun or self._begin(request)
        if request.begun is not None:
            exchange.timeout = request.timeout
        try:
            if may_copy and silence < request.timeout and not exchange.responds_within(silence + request.wait):
                data = race(exchange, send_copy, silence, deadline)
            else:
                data = exchange.read(request.write)
        except WindlassError as error:
            raise self._after_error(exchange.node, error) from error.__cause__
        self.responded_at = time.monotonic()
        return data

    def _begin(self, request: _Request) -> Exchange:
        self._check_process()
        method, path, body, timeout, headers, wait, _, _ = request
        is_last_try = len(self._nodes) == 1 and timeout < 2 * _CONNECT_TIMEOUT
        connect_timeout = timeout if is_last_try else min(timeout, _CONNECT_TIMEOUT)
        lines, first = self._header_lines(headers), self._node
        for node in self._nodes[first:] + self._nodes[:first]:
            try:
                return node.send(method, path, lines, body, timeout + wait, connect_timeout)
            except OSError as cause:
                # A bad certificate is a permanent error only if all nodes have one.
                if (error := self._after_error(node, connection_error(node.url, cause))).code != "tls":
                    break
        raise error

    def _header_lines(self, headers: Headers) -> str:
        authorization = {"Authorization": f"Bearer {token}"} if (token := self.settings.token) else {}
        return encode_headers(*{**self._headers, **authorization, **(headers or {})}.items())

    def _avoid(self, node: Node) -> None:
        """Makes the next request use the next node, and a new connection in case a balancer has several behind one."""
        node.idle.close()
        if node is self._nodes[self._node]:
            self._upgrades[self._node].close_idle()
            self._node = (self._node + 1) % len(self._nodes)

    def _after_error(self, node: Node, error: WindlassError) -> WindlassError:
        if error.retry == "after_outage" or error.code == "tls":
            self._avoid(node)
        elif not is_transient(error):
            self.responded_at = time.monotonic()
        return error
