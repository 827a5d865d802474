"""Serves `/healthz` and `/readyz`."""

import contextlib
import os
import socket
import socketserver
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler
from typing import Any, Literal

from .._core import start_thread
from .._errors import WindlassError

Health = Literal["ok", "not ready", "blocked"]


def probe_address(given: str | None) -> tuple[str, int] | None:
    text = (os.environ.get("WINDLASS_PROBE", "") if given is None else str(given)).strip()
    host, _, port = text.rpartition(":")
    if text and not (host and "/" not in host and port.isdecimal() and int(port) < 1 << 16):
        raise ValueError(f"the address for probes must be HOST:PORT, such as 0.0.0.0:7430, not {text!r}")
    return (host.strip("[]"), int(port)) if text else None


@contextlib.contextmanager
def serve_probes(address: tuple[str, int] | None, health: Callable[[], Health]) -> Iterator[None]:
    if address is None:
        yield
        return

    host, port = address

    class Probe(BaseHTTPRequestHandler):
        timeout = 2

        def do_GET(self) -> None:
            state = health()
            text = {"/healthz": "ok" if state == "not ready" else state, "/readyz": state}.get(self.path.split("?")[0])
            self.send_response(404 if text is None else 200 if text == "ok" else 503)
            self.end_headers()
            self.wfile.write(f"{text or 'use /healthz or /readyz'}\n".encode())

        do_HEAD = do_GET

        def log_message(self, *_: Any) -> None:
            """Probes would fill the log."""

    class Server(socketserver.ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        allow_reuse_address = daemon_threads = True

        def handle_error(self, *_: Any) -> None:
            """A prober may close its connection early."""

    try:
        server = Server(address, Probe)
    except OSError as error:
        raise WindlassError(f"cannot serve probes at {host}:{port}: {error}", "invalid") from None
    with server:
        start_thread("probes", server.serve_forever)
        try:
            yield
        finally:
            server.shutdown()
