"""Sends HTTP requests to the nodes of a server, with retries."""

from __future__ import annotations

import asyncio
import base64
import contextvars
import dataclasses
import json
import math
import os
import random
import re
import socket
import ssl
import time
import urllib.parse
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path
from typing import Any, TypeVar

from ._errors import QueueFull, StoreFull, Unreachable, WindlassError, in_doubt
from ._json import parse_response
from ._node import ConnectError, Node, encode_headers
from ._options import encode_json, without_none
from ._quantities import comma_separated
from ._response import Response
from ._response_keys import expected_key
from ._tokens import Secret, namespace_of, read_token, token_for

T = TypeVar("T")
#: Additional headers of one request.
Headers = Mapping[str, str] | None

try:
    VERSION = metadata.version("windlass-queue")
except metadata.PackageNotFoundError:
    VERSION = "unknown"
CLIENT_NAME = f"windlass-queue-python/{VERSION}"
DEFAULT_URL = "http://127.0.0.1:7420"
#: The number of threads that send the requests of coroutines.
THREADS_MAX = 32
#: The connect timeout if there is another node to try, in seconds.
_FAILOVER_TIMEOUT = 1.5
#: The shortest timeout of a request, and the longest pause between two tries, in seconds.
_TIMEOUT_MIN = PAUSE_MAX = 0.5
#: How long a download may stall, in seconds, in addition to the usual timeout.
_DOWNLOAD_STALL_MAX = 300
#: How long a worker repeats a request that a proxy refuses, in seconds. After that, its content is the likely cause.
PROXY_REFUSAL_TIME = 60.0
#: A segment of a path with a character that has a meaning once a proxy has decoded it: one of `/\%?#;`, or a leading `+`.
_FRAGILE_SEGMENT = re.compile(r"(?<=/)(?:%2B|[^/]*%(?:2F|5C|25|3F|23|3B))[^/]*", re.IGNORECASE)
_AUTHORITY_ADVICE = "for a private certificate authority, name its file in WINDLASS_TLS_CA"
#: The advice for other causes, by OpenSSL's code: not yet valid, expired, and another host name or IP address.
_CERTIFICATE_ADVICE = {
    9: "check the clock of this machine",
    10: "renew it, or check the clock of this machine",
    **dict.fromkeys((62, 64), "use a name or address that the certificate lists"),
}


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
        cls, url: str | Sequence[str] | None, token: str | None, tls_ca: str | os.PathLike[str] | None, timeout: float
    ) -> Settings:
        """Validates the arguments, and reads those that are `None` from the environment."""
        tls_ca = _variable("WINDLASS_TLS_CA") if tls_ca is None else os.fspath(tls_ca)
        addresses = comma_separated((_variable("WINDLASS_URL") or DEFAULT_URL) if url is None else url)
        if not addresses:
            raise ValueError(f"the URL of the server is empty; write it as {DEFAULT_URL}")
        file = _variable("WINDLASS_ACCESS_TOKEN_FILE") if token is None else None
        if token is None:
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


def segment(name: str) -> str:
    """Encodes a name as one segment of a path."""
    return f"+{name}" if name in (".", "..") else urllib.parse.quote(name, safe="")


def _protect_names(path: str) -> str:
    """Writes names in Base64 if they would not survive a proxy that decodes paths, as nginx does below a prefix."""
    if "%" not in path:
        return path

    def encode(name: re.Match[str]) -> str:
        return f"+base64/{base64.urlsafe_b64encode(urllib.parse.unquote_to_bytes(name[0])).decode().rstrip('=')}"

    route, mark, parameters = path.partition("?")
    return _FRAGILE_SEGMENT.sub(encode, route) + mark + parameters


def query(**values: object) -> str:
    """Encodes the values that are not `None` as a query string."""
    text = urllib.parse.urlencode(without_none(values))
    return f"?{text}" if text else ""


def is_transient(error: WindlassError) -> bool:
    """Whether the same request is worth repeating. A full queue is left to the caller, because it may stay full."""
    return isinstance(error, Unreachable) or (error.status in (408, 429) and not isinstance(error, QueueFull))


def is_from_proxy(error: WindlassError) -> bool:
    """Whether the response lacks the server's format, and so says nothing about the request."""
    return error.code in ("http", "malformed_response")


def malformed(problem: str, status: int = 200) -> WindlassError:
    return WindlassError(f"{problem}; check the URL of the server", "malformed_response", status)


def _refuses_token(error: WindlassError) -> bool:
    """A request that is waiting when its token ends gets 403. Any other 403 means that the token is still valid."""
    return error.status == 401 or (error.status == 403 and "token has expired or was revoked" in str(error))


def _had_no_effect(error: WindlassError) -> bool:
    """Whether an error is transient and rules out an effect. A server that is stopping rules out none."""
    if isinstance(error, StoreFull):
        return True
    return error._is_unsent if isinstance(error, Unreachable) else is_transient(error)


class Connection:
    """Pools of connections to the nodes. Threads may share it, and it may be used after a fork."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._headers = {"Content-Type": "application/json", "User-Agent": CLIENT_NAME}
        #: A token, and the lines of the headers with it. Threads replace both at once.
        self._encoded_headers = Secret(None), Secret("")
        #: The monotonic time at which the token was last replaced by the one in its file.
        self.token_changed_at = -math.inf
        self._node = 0
        #: The monotonic time of the last response that was not a transient error.
        self.responded_at = 0.0
        self._start_in_this_process()

    def _start_in_this_process(self) -> None:
        """Creates everything that a forked process must not share with its parent."""
        self._nodes = [Node(url, self.settings.tls_ca) for url in self.settings.urls]
        self._pid = os.getpid()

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
    ) -> Any:
        """Sends a request to a path below `/api/v1`, and repeats it after transient errors until the timeout.

        `body` is a JSON value or encoded JSON. `wait` is the time for which the server may hold the request. `since`
        is the monotonic time at which the request began to wait for a thread. That wait counts towards the timeout
        only while no other request gets a response.
        """
        return self._repeat(lambda timeout: self.send(method, path, body, timeout + wait, headers), since)

    #: `request`, even if a subclass makes that wait for a free connection.
    request_at_once = request

    def request_once(self, method: str, path: str, body: Any = None, *, wait: float = 0) -> Any:
        """Like `request`, but repeats the request only while it cannot have taken effect."""
        return self._repeat(lambda timeout: self.send(method, path, body, timeout + wait), may_repeat=_had_no_effect)

    def download(self, path: str, write: Callable[[bytes], object]) -> None:
        """Passes a binary response to `write` in chunks. The request is repeated only until the response begins."""
        node, connection, response = self._repeat(
            lambda timeout: self._open("GET", path, None, timeout + _DOWNLOAD_STALL_MAX, None)
        )
        try:
            if response.headers.get(b"content-type") != b"application/octet-stream":
                raise malformed(f"the response to GET {path} is not a download", response.status)
            for part in _download_parts(response):
                write(part)
        finally:
            node.release(connection, response)

    def _repeat(
        self,
        send: Callable[[float], T],
        since: float | None = None,
        may_repeat: Callable[[WindlassError], bool] = is_transient,
    ) -> T:
        """Calls `send` with the remaining time until it succeeds or fails permanently."""
        deadline = (time.monotonic() if since is None else max(since, self.responded_at)) + self.settings.timeout
        if deadline <= time.monotonic():
            raise Unreachable(f"the server at {self.settings.urls[self._node]} does not respond", "unreachable")
        failures, may_have_effect = 0, False
        while True:
            try:
                return send(max(deadline - time.monotonic(), _TIMEOUT_MIN))
            except WindlassError as error:
                failures += 1
                # The first retries are immediate: the server may have closed an idle connection, or a node is down.
                backoff = min(0.05 * 2 ** min(failures, 8), PAUSE_MAX) * random.uniform(0.5, 1)
                pause = error.retry_after or (0 if failures <= len(self._nodes) else backoff)
                # A node that hangs uses up the timeout. The others still get one short try each.
                has_other_node = isinstance(error, Unreachable) and failures < len(self._nodes) and not pause
                if not may_repeat(error) or (time.monotonic() + pause >= deadline and not has_other_node):
                    if may_have_effect and isinstance(error, StoreFull):
                        raise in_doubt(error) from error
                    raise
                may_have_effect = may_have_effect or not _had_no_effect(error)
            time.sleep(pause)

    def send(self, method: str, path: str, body: Any = None, timeout: float = 5.0, headers: Headers = None) -> Any:
        """Sends a request once and returns the parsed response."""
        data = self.send_raw(method, path, body, timeout, headers)
        try:
            response = parse_response(data) if data else None
        except (ValueError, RecursionError) as error:
            raise malformed(f"the response to {method} {path} cannot be read ({error})") from None
        if (key := expected_key(method, path)) and not (isinstance(response, dict) and key in response):
            raise malformed(f"the response to {method} {path} lacks {key}")
        return response

    def send_raw(self, method: str, path: str, body: Any, timeout: float, headers: Headers = None) -> bytes:
        """Sends a request once and returns the body of the response."""
        data = body if body is None or isinstance(body, bytes) else encode_json(body)
        if (protected := _protect_names(path)) != path:
            try:
                return self._exchange(method, protected, data, timeout, headers)
            except WindlassError as error:
                # An older server lacks the route. After any other error, a decoded name could reach another route.
                if error.status != 405 and (error.status != 404 or "/+base64/" not in str(error)):
                    raise
        return self._exchange(method, path, data, timeout, headers)

    def _exchange(self, method: str, path: str, body: bytes | None, timeout: float, headers: Headers) -> bytes:
        """Returns the body of a successful response."""
        node, connection, response = self._open(method, path, body, timeout, headers)
        data = self._read(node, connection, response)
        self.responded_at = time.monotonic()
        return data

    def _open(
        self, method: str, path: str, body: bytes | None, timeout: float, headers: Headers
    ) -> tuple[Node, socket.socket, Response]:
        """Returns a successful response whose body is unread."""
        token = self.settings.token
        try:
            return self._open_with(self._header_lines(token, headers), method, path, body, timeout)
        except WindlassError as error:
            if not _refuses_token(error) or not self._replace_token(token, error):
                raise
        return self._open_with(self._header_lines(self.settings.token, headers), method, path, body, timeout)

    def _replace_token(self, refused: str | None, error: WindlassError) -> bool:
        """Returns whether there is another token to try. Another thread may have read it already."""
        try:
            current = self.settings.with_current_token()
        except ValueError as problem:
            raise WindlassError(f"{error}; {problem}", error.code, error.status) from None
        if current.token == refused:
            return False
        self.token_changed_at, self.settings = time.monotonic(), current
        return True

    def _header_lines(self, token: str | None, headers: Headers) -> str:
        encoded_for, cached = self._encoded_headers
        if headers or not (lines := cached.reveal()) or encoded_for.reveal() != token:
            authorization = {"Authorization": f"Bearer {token}"} if token else {}
            lines = encode_headers({**self._headers, **authorization, **(headers or {})})
            if not headers:
                self._encoded_headers = Secret(token), Secret(lines)
        return lines

    def _open_with(
        self, lines: str, method: str, path: str, body: bytes | None, timeout: float
    ) -> tuple[Node, socket.socket, Response]:
        self._check_process()
        connect = min(timeout, _FAILOVER_TIMEOUT if len(self._nodes) > 1 else max(self.settings.timeout, _TIMEOUT_MIN))
        first = self._node
        for tries, node in enumerate(self._nodes[first:] + self._nodes[:first], 1):
            try:
                connection, response = node.open(method, path, lines, body, timeout, connect)
                break
            except OSError as cause:
                error = self._after_error(node, _connection_error(node.url, cause))
                # Nothing was sent to a node with a bad certificate, and the error is permanent only if all have one.
                if error.code != "tls" or tries == len(self._nodes):
                    raise error from None
        if response.status >= 300:
            raise self._after_error(node, _response_error(node.url, response, self._read(node, connection, response)))
        return node, connection, response

    def _read(self, node: Node, connection: socket.socket, response: Response) -> bytes:
        try:
            return response.read()
        except OSError as cause:
            raise self._after_error(node, _connection_error(node.url, cause)) from None
        finally:
            node.release(connection, response)

    def _after_error(self, node: Node, error: WindlassError) -> WindlassError:
        """If the node is unreachable or not trusted, the next request goes to the next node."""
        if isinstance(error, Unreachable) or error.code == "tls":
            if node is self._nodes[self._node]:
                self._node = (self._node + 1) % len(self._nodes)
        elif not is_transient(error):
            self.responded_at = time.monotonic()
        return error


def _download_parts(response: Response) -> Iterator[bytes]:
    try:
        yield from response.parts()
    except OSError as error:
        detail = "the download ended before it was complete; see the server's log, and try again"
        raise Unreachable(detail, "unreachable") from error


def _connection_error(url: str, error: OSError) -> WindlassError:
    if isinstance(cause := error.__cause__, ssl.SSLCertVerificationError):
        advice = _CERTIFICATE_ADVICE.get(cause.verify_code, _AUTHORITY_ADVICE)
        return WindlassError(f"the certificate of {url} is not trusted ({cause.verify_message}); {advice}", "tls")
    failure = Unreachable(f"cannot reach the server at {url}: {str(error) or type(error).__name__}", "unreachable")
    failure._is_unsent = isinstance(error, ConnectError)
    return failure


def _response_error(url: str, response: Response, data: bytes) -> WindlassError:
    after = response.headers.get(b"retry-after", b"")
    retry_after = float(after) if after.isdigit() else None
    try:
        problem = json.loads(data)
        code, detail = str(problem["code"]), str(problem["detail"])
        if code == "queue_full":
            return QueueFull(detail, problem["queue"], problem["limit"], problem["max"], retry_after)
        is_outage = problem.get("outage") is True
    except (ValueError, KeyError, TypeError, RecursionError):
        text = data[:200].decode(errors="replace").strip()
        code, detail, is_outage = "http", f"{url} responded with status {response.status}: {text}", False
    # A server without namespaces names the unknown route. That must not be taken for a missing job.
    if code == "not_found" and re.search(r" /n/[^/]+/api/v1/", detail):
        code, detail = "unsupported", f"{detail}; the server may be too old for namespaces"
    if response.status == 401:
        detail += " (the token is read from WINDLASS_ACCESS_TOKEN or WINDLASS_ACCESS_TOKEN_FILE)"
    # The code `timeout` is the regular response to a wait for a job that has not ended.
    is_unreachable = response.status in (502, 503, 504) and code != "timeout"
    error_type = (StoreFull if code == "store_full" else Unreachable) if is_unreachable else WindlassError
    error = error_type(detail, code, response.status, retry_after)
    if isinstance(error, StoreFull):
        error._is_outage = is_outage
    return error


_executors: dict[int, ThreadPoolExecutor] = {}


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Runs a blocking request in the package's own threads, so that it cannot exhaust the loop's executor."""
    pid = os.getpid()  # Threads do not survive a fork.
    executor = _executors.get(pid) or _executors.setdefault(pid, ThreadPoolExecutor(THREADS_MAX, "windlass-request"))
    return await asyncio.get_running_loop().run_in_executor(executor, contextvars.copy_context().run, function, *args)
