"""Starts a server for the benchmarks that drive it with plain HTTP requests."""

import contextlib
import http.client
import json
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .packages import free_port

HOUR_MS = 3_600_000


class Server:
    """A server that can be killed, with one connection for each thread."""

    def __init__(self, program: Path, folder: str) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        ports = f"--http {self.address} --native 127.0.0.1:0 --faktory off --gossip off --log error"
        self.command = [str(program), "--json", "server", "--data-dir", f"{folder}/data", *ports.split()]
        self.start()

    def start(self) -> None:
        self.process, self.local = subprocess.Popen(self.command, stdout=subprocess.PIPE), threading.local()
        assert self.process.stdout and self.process.stdout.readline()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def call(self, method: str, path: str, body: object = None) -> Any:
        connection = vars(self.local).setdefault("connection", http.client.HTTPConnection(self.address, timeout=60))
        connection.request(method, f"/api/v1{path}", body and json.dumps(body) or None)
        response = connection.getresponse()
        if response.status >= 300:
            raise RuntimeError(f"{path}: {response.read()!r}")
        return json.load(response)

    def fetch(self, count: int) -> Any:
        return self.call("POST", "/fetch", {"queues": ["default"], "count": count, "lease_ms": HOUR_MS})["jobs"]

    def resident_bytes(self) -> int:
        return 1024 * int(Path(f"/proc/{self.process.pid}/status").read_text().partition("VmRSS:")[2].split()[0])


@contextlib.contextmanager
def running(program: Path) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(dir=program.parent) as folder:
        server = Server(program, folder)
        try:
            yield server
        finally:
            server.kill()
