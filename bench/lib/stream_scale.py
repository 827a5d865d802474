"""Measures Windlass alone with a large stream and with many readers, for `bench/streams --only scale`."""

import contextlib
import http.client
import json
import os
import random
import shutil
import signal
import socket
import statistics
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from . import measure
from .peers import START_S, WORK, Missing, sh
from .streams import BATCH, Figures, Load, directory, windlass

MIB = 1 << 20
PAYLOAD_BYTES = 1_000
PRODUCERS = 4
LOOKUPS = 100
FOLLOW_RATE = 20
# The stalled reader asks for this many messages, which is more than the buffers of its socket hold.
STALLED_MESSAGES = 32_000
# The time limit for filling or replaying a stream.
LONG_S = 3_600


def get(port: int, path: str = "") -> Any:
    """Returns the answer of a route below the stream."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=START_S)) as connection:
        connection.request("GET", f"/api/v1/streams/s{path}")
        response = connection.getresponse()
        if response.status != 200:
            raise Missing(f"GET /streams/s{path} answered {response.status}: {response.read()[:200]!r}")
        return json.load(response)


def wait_until_ready(port: int, count: int) -> None:
    """Waits until the server returns the last of `count` messages."""
    deadline = time.monotonic() + START_S
    while True:
        try:
            page = get(port, "/messages?from=last")
            break
        except (Missing, OSError) as why:
            if time.monotonic() > deadline:
                raise Missing(f"the server was not ready within {START_S} s: {why}") from None
            time.sleep(0.01)
    if [message["offset"] for message in page["messages"]] != [count - 1]:
        raise Missing(f"after the restart the stream ends at {page['end']}, expected {count}")


def proc(pid: int, file: str, key: str) -> int:
    lines = Path(f"/proc/{pid}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{key}:"))


def evict(data: Path) -> None:
    """Removes the files of a directory from the page cache."""
    for path in data.rglob("*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    # WNOWAIT leaves the exit status for `Server.stop`.
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)


def lookup_ms(port: int, at: int) -> float:
    """Finds the first message at or after a time, checks it, and returns the milliseconds."""
    instant = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=at)
    text = instant.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    began = time.monotonic()
    [found] = get(port, f"/messages?limit=1&from={text}")["messages"]
    elapsed = time.monotonic() - began
    before = get(port, f"/messages?limit=1&from={found['offset'] - 1}")["messages"] if found["offset"] else []
    if found["time"] < at or any(message["time"] >= at for message in before):
        raise Missing(f"offset {found['offset']} is not the first at or after {text}")
    return 1_000 * elapsed


@contextlib.contextmanager
def stalled_reader(port: int) -> Iterator[None]:
    """Asks for the whole stream as server-sent events, and reads only the status line."""
    with socket.create_connection(("127.0.0.1", port), START_S) as connection:
        request = "GET /api/v1/streams/s/messages?from=first HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: text/event-stream\r\n\r\n"
        connection.sendall(request.encode())
        if (status := connection.recv(12)) != b"HTTP/1.1 200":
            raise Missing(f"the stalled reader got {status!r}")
        # The reader is stalled once the server has filled the buffers of the socket.
        time.sleep(2)
        yield


def fill(load: Load, count: int) -> dict[str, Any]:
    return load.run("publish", LONG_S, n=count, conns=PRODUCERS, window=BATCH, bytes=PAYLOAD_BYTES)


@dataclass
class Scale:
    """The sizes of the measurements, and their figures."""

    binary: Path
    loadgen: Path
    figures: Figures
    fill_mb: int
    limit_mib: int
    passes: int
    readers: int
    follow_ms: int

    def check_disk(self) -> None:
        if (kind := sh(["stat", "-f", "-c", "%T", WORK]).strip()) in ("tmpfs", "ramfs"):
            raise Missing(f"{WORK} is on {kind}, but the part `scale` needs a disk")
        needed = max(2 * self.fill_mb * 10**6, 4 * self.limit_mib * MIB)
        if shutil.disk_usage(WORK).free < needed:
            raise Missing(f"the part `scale` needs {needed / 1e9:.0f} GB of free space in {WORK}")

    def record(self, name: str, figure: float) -> None:
        self.figures.record("scale", name, figure)

    def measure(self) -> None:
        for step in (self.large_stream, self.retention, self.many_readers):
            with directory("windlass-streams") as data:
                step(data)

    def large_stream(self, data: Path) -> None:
        with windlass(self.binary, self.loadgen, data) as (load, port):
            load.reset()
            filled = fill(load, self.fill_mb * 10**6 // PAYLOAD_BYTES)
            stream, written = get(port), proc(load.pid, "io", "write_bytes")
            self.record("fill", filled["rate"] * PAYLOAD_BYTES / 1e6)
            self.record("stored", stream["bytes"] / 1e6)
            self.record("fill memory", proc(load.pid, "status", "VmHWM") / 1024)
            kill(load.pid)
        began = time.monotonic()
        with windlass(self.binary, self.loadgen, data) as (load, port):
            wait_until_ready(port, filled["n"])
            self.record("ready", time.monotonic() - began)
            written += proc(load.pid, "io", "write_bytes")
            kill(load.pid)
        evict(data)
        began = time.monotonic()
        with windlass(self.binary, self.loadgen, data) as (load, port):
            wait_until_ready(port, filled["n"])
            self.record("ready cold", time.monotonic() - began)
            times = [lookup_ms(port, random.randint(stream["oldest_at"], stream["newest_at"])) for _ in range(LOOKUPS)]
            self.record("lookup", statistics.median(times))
            self.record("slowest lookup", max(times))
            self.record("replay", load.run("replay", LONG_S, n=filled["n"])["rate"] * PAYLOAD_BYTES / 1e6)
            self.record("replay memory", proc(load.pid, "status", "VmHWM") / 1024)
            self.record("written", (written + proc(load.pid, "io", "write_bytes")) / stream["bytes"])
            self.record("disk", measure.disk_mb(data))

    def retention(self, data: Path) -> None:
        done = threading.Event()

        def peak_mb() -> float:
            peak = 0.0
            while not done.wait(0.1):
                peak = max(peak, measure.disk_mb(data))
            return peak

        with windlass(self.binary, self.loadgen, data) as (load, port), ThreadPoolExecutor() as threads:
            load.reset(max_bytes=self.limit_mib * MIB)
            peak = threads.submit(peak_mb)
            try:
                filled = fill(load, self.passes * self.limit_mib * MIB // PAYLOAD_BYTES)
                # Retention runs once a second.
                time.sleep(2)
            finally:
                done.set()
            stream = get(port)
            if stream["end"] != filled["n"] or stream["bytes"] > stream["max_bytes"]:
                raise Missing(f"after {filled['n']} messages the limited stream is {stream}")
            self.record("pass", filled["rate"] * PAYLOAD_BYTES / 1e6)
            self.record("peak disk", peak.result() * 1e6 / MIB)

    def many_readers(self, data: Path) -> None:
        with windlass(self.binary, self.loadgen, data) as (load, port):
            load.reset()
            fill(load, STALLED_MESSAGES)
            for name, other in (("alone", contextlib.nullcontext()), ("stalled", stalled_reader(port))):
                options = {"readers": self.readers, "rate": FOLLOW_RATE, "ms": self.follow_ms, "from": get(port)["end"]}
                with other:
                    result = load.run("follow", 60, **options)
                self.record(f"{name} rate", result["rate"] / self.readers)
                self.record(f"{name} p50", result["p50_us"] / 1_000)
                self.record(f"{name} p99", result["p99_us"] / 1_000)

    def tables(self) -> Iterator[str]:
        def rows(heading: str, *lines: tuple[str, str, int]) -> Iterator[str]:
            yield f"\n| {heading} | |\n|---|---|"
            yield from (f"| {label} | {self.figures.cell('scale', name, digits)} |" for label, name, digits in lines)

        yield from rows(
            f"a stream with {self.fill_mb:,} MB in payloads of 1 KB",
            ("filling, MB/s", "fill", 0),
            ("size of the stream, MB", "stored", 0),
            ("size of the data directory, MB", "disk", 0),
            ("bytes written per stored byte", "written", 2),
            ("peak resident memory while filling, MiB", "fill memory", 0),
            ("ready after `kill -9`, s", "ready", 2),
            ("ready after a second `kill -9`, with the files not in the page cache, s", "ready cold", 2),
            (f"finding an offset by time, median of {LOOKUPS}, ms", "lookup", 1),
            (f"finding an offset by time, slowest of {LOOKUPS}, ms", "slowest lookup", 1),
            ("replay from disk, MB/s", "replay", 0),
            ("peak resident memory while replaying, MiB", "replay memory", 0),
        )
        yield from rows(
            f"{self.passes * self.limit_mib:,} MiB through a stream with a limit of {self.limit_mib:,} MiB",
            ("publishing, MB/s", "pass", 0),
            ("peak size of the data directory, MiB", "peak disk", 0),
        )
        yield f"\n| {self.readers:,} readers follow | messages/s | latency p50, ms | p99, ms |\n|---|---|---|---|"
        for name, label in (("alone", "without a stalled reader"), ("stalled", "with a stalled reader")):
            cells = [self.figures.cell("scale", f"{name} {column}", 1) for column in ("rate", "p50", "p99")]
            yield f"| {label} | {' | '.join(cells)} |"
