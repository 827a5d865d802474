"""The servers of `bench/streams`, its load, and the figures that it collects."""

import contextlib
import os
import shutil
import socket
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from . import brokers, measure
from .figures import Figure
from .packages import free_port
from .peers import WORK, Missing, Server, fresh, say

BATCH = 1_000
RESET_TRIES = 20


class Figures:
    """Keeps one figure per round for each cell of the tables of the part `scale`."""

    def __init__(self) -> None:
        self.rounds: dict[tuple[str, str], list[float]] = defaultdict(list)

    def record(self, part: str, name: str, figure: float) -> None:
        self.rounds[part, name].append(figure)
        say(f"  {figure:12,.2f}  {name}")

    def cell(self, part: str, name: str, digits: int = 0) -> str:
        return Figure(self.rounds[part, name]).text(digits)


class Load(NamedTuple):
    """The command of `loadgen` for one running server."""

    command: list[object]
    pid: int

    def run(self, phase: str, secs: int = 10, **options: int) -> dict[str, Any]:
        """Runs a phase and returns its results. `loadgen` fails a minute after `secs`."""
        words = [word for key, value in options.items() for word in (f"--{key.replace('_', '-')}", value)]
        command = [*self.command, phase, "--secs", secs, *words]
        record: dict[str, Any] = measure.run(command, pids=[self.pid], timeout=secs + measure.TIMEOUT_S)
        if "error" in record:
            raise Missing(f"{self.command[1]} {phase}: {record['error']}")
        return record

    def reset(self, **options: int) -> None:
        """Creates an empty stream. It retries, because a port can be open before the server is ready."""
        for _ in range(RESET_TRIES):
            with contextlib.suppress(Missing):
                self.run("reset", **options)
                return
            time.sleep(0.5)
        self.run("reset", **options)


@contextlib.contextmanager
def directory(name: str) -> Iterator[Path]:
    """Yields an empty data directory, and deletes it afterwards."""
    data = fresh(name)
    try:
        yield data
    finally:
        shutil.rmtree(data, ignore_errors=True)


@contextlib.contextmanager
def windlass(binary: Path, loadgen: Path, data: Path) -> Iterator[tuple[Load, int]]:
    """Runs a server with its default settings, and yields its load and its HTTP port."""
    native, http = free_port(), free_port()
    ports = ["--native", f"127.0.0.1:{native}", "--http", f"127.0.0.1:{http}", "--faktory", "off", "--gossip", "off"]
    env = {key: value for key, value in os.environ.items() if not key.startswith("WINDLASS_")}
    server = Server([binary, "server", "--data-dir", data, *ports], native, WORK / "windlass-streams.log", env=env)
    try:
        yield Load([loadgen, "log-windlass", "--port", native], server.pid()), http
    finally:
        server.stop()


@contextlib.contextmanager
def rival(broker: brokers.Broker, loadgen: Path, arguments: list[str]) -> Iterator[Load]:
    """Runs another broker on an empty directory, and yields its load."""
    try:
        # The load deletes streams, so it must not reach a server that was already running.
        socket.create_server(("127.0.0.1", broker.port)).close()
    except OSError:
        raise Missing(f"port {broker.port}, which {broker.name} needs, is in use") from None
    broker.server = data = None
    try:
        server, data = broker.start()
        broker.server = server
        yield Load([loadgen, *arguments, "--port", broker.port], server.pid())
    finally:
        broker.end()
        if data:
            shutil.rmtree(data, ignore_errors=True)
