"""Serves `/healthz` and `/readyz`."""

import contextlib
import os
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler
from typing import Any, Literal, get_args

from .._core import start_thread
from .._errors import WindlassError

Health = Literal["ok", "not ready", "blocked"]

_lock = threading.Lock()
#: The server at each address, with the workers that use it.
_ports: dict[tuple[str, int], tuple[socketserver.TCPServer, list[Callable[[], Health]]]] = {}


def probe_address(given: str | None) -> tuple[str, int] | None:
    text = (os.environ.get("WINDLASS_PROBE", "") if given is None else str(given)).strip()
    host, _, port = text.rpartition(":")
    if text and not (host and "/" not in host and port.isdecimal() and int(port) < 1 << 16):
        raise ValueError(f"the address for probes must be HOST:PORT, such as 0.0.0.0:7430, not {text!r}")
    return (host.strip("[]"), int(port)) if text else None


@contextlib.contextmanager
def serve_probes(address: tuple[str, int] | None, health: Callable[[], Health]) -> Iterator[None]:
    """Serves the probes while the context is open.

    The workers of a process share the port, and the probes show the worst of their states.
    """
    if address is None:
        yield
        return
    with _lock:
        if address not in _ports:
            workers: list[Callable[[], Health]] = []
            _ports[address] = _listen(address, workers), workers
        server, workers = _ports[address]
        workers.append(health)
    try:
        yield
    finally:
        with _lock:
            workers.remove(health)
            if not workers:
                del _ports[address]
                server.shutdown()
                server.server_close()


def _listen(address: tuple[str, int], workers: list[Callable[[], Health]]) -> socketserver.TCPServer:
    host, port = address

    class Probe(BaseHTTPRequestHandler):
        timeout = 2

        def do_GET(self) -> None:
            state = max((health() for health in workers.copy()), key=get_args(Health).index, default="not ready")
            text = {"/healthz": "ok" if state == "not ready" else state, "/readyz": state}.get(self.path.split("?")[0])
            self.send_response(404 if text is None else 200 if text == "ok" else 503)
            self.end_headers()
            self.wfile.write(f"{text or 'use /healthz or /readyz'}\n".encode())

        do_HEAD = do_GET

        def log_message(self, *_: Any) -> None:
            """Logs nothing, because the probes would fill the log."""

    class Server(socketserver.ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        allow_reuse_address = daemon_threads = True

        def handle_error(self, *_: Any) -> None:
            """Ignores errors, because a prober may close its connection early."""

    try:
        server = Server(address, Probe)
    except OSError as error:
        raise WindlassError(f"cannot serve probes at {host}:{port}: {error}", "invalid") from None
    start_thread("probes", server.serve_forever)
    return server
