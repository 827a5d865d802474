"""Keeps the connections to one node of a server, and sends single requests on them."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import socket
import ssl
import time
import urllib.parse
from collections.abc import Callable
from functools import partial

from .._errors import Unreachable, malformed
from .failures import ConnectError, connection_error, response_error
from .idle import IdleConnections
from .response import ProtocolError, Response

#: A proxy may close a connection after 5 s without a request, and a request could be sent at that moment.
_IDLE_SECONDS_MAX = 4.0
_RECEIVE_BYTES, _SEND_BUFFER_BYTES = 64 * 1024, 4 * 1024

_LINES_MAX = 64
_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_UNSAFE_IN_VALUE = re.compile(r"[\0\r\n]")
_UNSAFE_IN_TARGET = re.compile(r"[^A-Za-z0-9_.~!$&'()*+,;=:@/?%-]+|%(?![0-9A-Fa-f]{2})")


@functools.lru_cache(_LINES_MAX)
def encode_headers(*headers: tuple[str, str]) -> str:
    """Returns the lines of the headers. Raises `ValueError` for one that would end its line."""
    for name, value in headers:
        if not _TOKEN.fullmatch(name) or _UNSAFE_IN_VALUE.search(value):
            raise ValueError(f"the header {name!r} has an invalid name or value")
    return "".join(f"{name}: {value}\r\n" for name, value in headers)


class Node:
    """Threads may share it. A forked process needs a new one, because it would get its parent's responses."""

    def __init__(self, url: str, tls_ca: str | None) -> None:
        self.url = url
        parts = urllib.parse.urlsplit(url)
        self._tls_ca, self._ca_version = tls_ca, _version_of(tls_ca)
        self._tls = _tls_context(tls_ca) if parts.scheme == "https" else None
        self._address = urllib.parse.unquote(parts.hostname or ""), parts.port or (443 if self._tls else 80)
        self._prefix = f"{parts.path}/api/v1"
        self._host = parts.netloc.removesuffix(":443" if self._tls else ":80").encode("idna").decode()
        self.idle = IdleConnections(_IDLE_SECONDS_MAX)

    def head(self, method: str, path: str, headers: str, body: bytes | None) -> bytes:
        length = "" if body is None and method in ("GET", "HEAD") else f"Content-Length: {len(body or b'')}\r\n"
        line = _request_line(method, self._prefix + path)
        return f"{line}\r\nHost: {self._host}\r\n{headers}{length}\r\n".encode("latin-1")

    def send(
        self, method: str, path: str, headers: str, body: bytes | None, timeout: float, connect_timeout: float
    ) -> Exchange:
        """Sends a request. `timeout` limits each silence, in seconds. Raises `OSError`."""
        head = self.head(method, path, headers, body)
        if (connection := self.idle.take()) is None:
            started = time.monotonic()
            connection = self.connect(connect_timeout)
            timeout = max(timeout - (time.monotonic() - started), timeout / 10)
        try:
            # A small request fits into the socket's buffer, so the previous timeout can stay. That saves a system call.
            if len(data := head + body if body else head) > _SEND_BUFFER_BYTES:
                connection.settimeout(timeout)
            connection.sendall(data)
        except (ConnectionError, ssl.SSLEOFError):
            pass  # A proxy may refuse a large body and close the connection early. Its response can still be read.
        except BaseException:
            connection.close()
            raise
        return Exchange(self, connection, method, timeout)

    def connect(self, timeout: float) -> socket.socket:
        # The authority may have been renewed. While its file is unusable, the last content stays in use.
        if self._tls is not None and (version := _version_of(self._tls_ca)) != self._ca_version:
            with contextlib.suppress(ValueError):
                self._tls, self._ca_version = _tls_context(self._tls_ca), version
        try:
            connection = socket.create_connection(self._address, timeout)
            try:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if self._tls is None:
                    return connection
                return self._tls.wrap_socket(connection, server_hostname=self._address[0].partition("%")[0].rstrip("."))
            except BaseException:
                connection.close()
                raise
        except OSError as error:
            raise ConnectError(str(error) or type(error).__name__) from error


class Exchange:
    """One request on one connection. The caller must `read` or `close` it."""

    def __init__(self, node: Node, connection: socket.socket, method: str, timeout: float) -> None:
        self.node, self._connection, self._method = node, connection, method
        #: The limit of each silence while the response is read, in seconds.
        self.timeout = timeout
        self._received = b""

    def responds_within(self, seconds: float) -> bool:
        """A broken connection counts as a response, which `read` then reports."""
        try:
            self._received = self._received or self._receive(seconds)
        except ProtocolError as error:
            return not isinstance(error.__cause__, TimeoutError)
        return True

    def _receive(self, timeout: float) -> bytes:
        if self._connection.gettimeout() != timeout:
            self._connection.settimeout(timeout)
        try:
            return self._connection.recv(_RECEIVE_BYTES)
        except OSError as error:
            # This tells it apart from an error of the file that a download is written to.
            raise ProtocolError(str(error) or type(error).__name__) from error

    def read(self, write: Callable[[bytes], object] | None = None) -> bytes:
        """Returns the body of a successful response, or passes a download to `write`. Raises `WindlassError`."""
        response = None
        try:
            response = Response(partial(self._receive, self.timeout), self._method, self._received)
            if response.status >= 300:
                after = response.headers.get(b"retry-after")
                raise response_error(self.node.url, response.status, response.read(), after)
            if write is None:
                return response.read()
            _download(response, write)
            return b""
        except ProtocolError as cause:
            raise connection_error(self.node.url, cause) from None
        finally:
            if response is not None and response.is_reusable:
                self.node.idle.keep(self._connection)
            else:
                self.close()

    def close(self) -> None:
        self._connection.close()


@functools.lru_cache(_LINES_MAX)
def _request_line(method: str, path: str) -> str:
    if not _TOKEN.fullmatch(method):
        raise ValueError(f"{method!r} is not an HTTP method")
    target = _UNSAFE_IN_TARGET.sub(lambda it: urllib.parse.quote(it[0]), path.partition("#")[0])
    return f"{method} {target} HTTP/1.1"


def _download(response: Response, write: Callable[[bytes], object]) -> None:
    if response.headers.get(b"content-type") != b"application/octet-stream":
        raise malformed("the response is not a download", response.status)
    try:
        for part in response.parts():
            write(part)
    except ProtocolError as cause:
        error = Unreachable(
            "the download ended before it was complete; see the server's log, and try again", "unreachable"
        )
        error.retry = "never"  # Another try would append to the parts that were written.
        raise error from cause


def _version_of(path: str | None) -> tuple[int, int] | None:
    try:
        return None if path is None else ((status := os.stat(path)).st_ino, status.st_mtime_ns)
    except OSError:
        return None


def _tls_context(tls_ca: str | None) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=tls_ca)
    except OSError as error:
        raise ValueError(f"the CA file {tls_ca} cannot be read as PEM: {error}") from None
    # Python 3.13 would refuse a private CA without the key usage extension, which the other clients accept.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols(["http/1.1"])
    return context
