"""Compares the Python and TypeScript packages with the libraries of their languages.

This module does the counting, in one way for all: it asks the server how many jobs have not been acknowledged yet."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from . import report, tables
from .brokers import redis_server
from .libraries import npm_version
from .peers import (
    BENCH,
    ROOT,
    START_S,
    STOP_S,
    WORK,
    Missing,
    Server,
    apt,
    fresh,
    node,
    python,
    say,
    sh,
    version_of,
)
from .results import Recorder

PYTHON_PROCESSES = 2
NODE_CONCURRENCY = 50
# The threads or promises of one process that enqueue at the same time, through one client.
CALLERS = 32
# The time between a worker's first acknowledgement and the start of the clock, in which its other processes start.
WARM_UP_S = 1
# A backlog is this much larger than the last rate requires.
BACKLOG_MARGIN = 1.3
BACKLOG_TRIES = 6
BIN = WORK / "venv" / "bin"
JS = WORK / "js"


def free_port():
    """Leaves a connection in TIME_WAIT, so that the system gives the port to nobody else for a minute."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        listener.accept()[0].close()
        return listener.getsockname()[1]


class WindlassServer:
    name = "embedded store"
    durable = True
    # A first guess at the rate of a backlog, as a multiple of the rate of enqueueing one by one.
    speed_up = 12

    def __init__(self, binary):
        self.binary = binary

    def start(self, port):
        ports = ["--http", f"127.0.0.1:{port}", "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"]
        return Server([self.binary, "server", "--data-dir", fresh("windlass"), *ports], port, WORK / "windlass.log")

    def unfinished(self, port):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v1/queues", timeout=30) as response:
            return sum(queue["enqueued_total"] - queue["succeeded_total"] for queue in json.load(response))


class RedisServer:
    speed_up = 2

    def __init__(self, durable, *counts):
        """`counts` are the Redis commands whose sum is the number of waiting and unacknowledged jobs."""
        self.durable = durable
        self.name = "Redis, `appendfsync always`" if durable else "Redis, snapshots only"
        self.script = "return " + " + ".join(f"redis.call({command!r}, {key!r})" for command, key in counts)

    def start(self, port):
        return redis_server(port, self.durable)[0]

    def unfinished(self, port):
        return int(sh(["redis-cli", "-p", port, "eval", self.script, 0]))


class Library:
    """One row of the table: a library with its worker's settings and its server."""

    def __init__(self, name, version, server, setting, producer, workers, forms=(), **variables):
        self.name, self.version, self.server, self.setting = name, version, server, setting
        self.producer, self.workers, self.variables = producer, workers, variables
        # The values of the producer's flag --form, which are further ways to enqueue one job.
        self.forms = forms
        self.backlog_rates = []

    def start(self, command, **more):
        urls = {"WINDLASS_URL": f"http://127.0.0.1:{self.port}", "BROKER": f"redis://127.0.0.1:{self.port}/0"}
        env = {key: value for key, value in os.environ.items() if not key.startswith("WINDLASS_")}
        words = [str(word).replace("{port}", str(self.port)) for word in command]
        return subprocess.Popen(words, cwd=BENCH / "py", env={**env, **urls, **self.variables}, **more)

    def unfinished(self):
        return self.server.unfinished(self.port)

    def produce(self, processes, jobs, seconds, window, callers=1, flags=()):
        """Runs producers until each has sent `jobs` or run for `seconds`, and returns their reports."""
        before = self.unfinished()
        command = [*self.producer, "--n", jobs, "--secs", seconds, "--window", window, "--conns", callers, *flags]
        started = [self.start(command, stdout=subprocess.PIPE) for _ in range(processes)]
        outputs = [process.communicate()[0] for process in started]
        if any(process.returncode for process in started):
            raise Missing(f"the producer of {self.name} failed")
        reports = [json.loads(output) for output in outputs]
        sent, arrived = sum(each["n"] for each in reports), self.unfinished() - before
        if arrived != sent:
            raise Missing(f"{self.name} enqueued {sent} jobs, but its server counts {arrived}")
        return reports

    @contextlib.contextmanager
    def working(self):
        path = WORK / "worker.log"
        with open(path, "w") as log:
            workers = [self.start(command, stdout=log, stderr=log, start_new_session=True) for command in self.workers]
        try:
            yield workers
            # Celery also acknowledges a job that fails.
            if any(word in path.read_text() for word in ("Traceback", "Error", "ERROR")):
                raise Missing(f"the worker of {self.name} reported errors; see {path}")
        finally:
            for worker in workers:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(worker.pid, signal.SIGTERM)
            for worker in workers:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    worker.wait(STOP_S)
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(worker.pid, signal.SIGKILL)

    def run_backlog(self, seconds):
        """Returns the record of the acknowledgements, and whether the backlog lasted for the whole time."""
        backlog = self.unfinished()
        with self.working() as workers:
            deadline = time.monotonic() + START_S
            while self.unfinished() == backlog:
                if time.monotonic() > deadline or any(worker.poll() is not None for worker in workers):
                    raise Missing(f"the worker of {self.name} ran no job; see {WORK / 'worker.log'}")
                time.sleep(0.05)
            samples = [(time.monotonic(), backlog)]
            for pause in (WARM_UP_S, seconds):
                time.sleep(pause)
                left = self.unfinished()
                samples.append((time.monotonic(), left))
        # The last jobs of a backlog do not keep all slots of a worker busy.
        lasted = left > backlog / 50
        # Without a full measurement, the warm-up gives the rate from which the next backlog is sized.
        (start, before), (end, after) = samples[1:] if lasted else samples[:2]
        return {"n": before - after, "secs": end - start, "rate": (before - after) / (end - start)}, lasted

    def measure_form(self, form: str, seconds: int, recorder: Recorder) -> None:
        """Uses a new server, so that these jobs do not become a part of the measured backlog."""
        self.port = free_port()
        server = self.server.start(self.port)
        try:
            (sent,) = self.produce(1, 10**9, seconds, window=1, flags=["--form", form])
            recorder.add(form, {"n": sent["n"], "secs": sent["secs"], "rate": sent["n"] / sent["secs"]})
        finally:
            server.stop()

    def measure_backlog(self, enqueue_rate: float, seconds: int) -> dict[str, float]:
        """Fills the running server with a backlog that lasts for `seconds`, and returns the record of its jobs."""
        expected = max(self.backlog_rates, default=enqueue_rate * self.server.speed_up)
        for _ in range(BACKLOG_TRIES):
            missing = int(expected * (WARM_UP_S + seconds) * BACKLOG_MARGIN) - self.unfinished()
            if missing > 0:
                self.produce(PYTHON_PROCESSES, missing // PYTHON_PROCESSES + 1, START_S, window=1000)
            record, lasted = self.run_backlog(seconds)
            if lasted:
                self.backlog_rates.append(record["rate"])
                return record
            expected = max(record["rate"], expected) * 2
            say("  the backlog ran out; trying a larger one")
        raise Missing(f"no backlog of {self.name} lasted {seconds} s")

    def measure(self, seconds, recorder):
        """Measures both rates once, on a new server."""
        self.port = free_port()
        server = self.server.start(self.port)
        try:
            (sent,) = self.produce(1, 10**9, seconds, window=1)
            rate = sent["n"] / sent["secs"]
            recorder.add("enq1", {"n": sent["n"], "secs": sent["secs"], "rate": rate})
            (many,) = self.produce(1, 10**9, seconds, window=1, callers=CALLERS)
            recorder.add("callers", {"n": many["n"], "secs": many["secs"], "rate": many["n"] / many["secs"]})
            recorder.add("drain", self.measure_backlog(rate, seconds))
        finally:
            server.stop()


def python_libraries(binary):
    def library(name, server, setting, workers, **variables):
        module = name.lower()
        code = f"import importlib.metadata as m; print(m.version({'windlass-queue' if name == 'Windlass' else module!r}))"
        version = sh([BIN / "python", "-c", code]).strip()
        return Library(name, version, server, setting, [BIN / "python", "produce.py", module], workers, **variables)

    count = PYTHON_PROCESSES
    worker = [BIN / "windlass-worker", "windlass_app:jobs", "--processes", count]
    yield library("Windlass", WindlassServer(binary), "defaults", [worker], forms=["model", "aenqueue"])

    keys = [("llen", "celery"), ("hlen", "unacked")]
    worker = [BIN / "celery", "-A", "celery_app", "worker", "--without-gossip", "--without-mingle", "--without-heartbeat"]
    # The solo pool is Celery's fastest for empty jobs.
    solo, setting = [[*worker, "--pool", "solo", "--hostname", f"solo{n}"] for n in range(count)], "solo pool, prefetch 128"
    yield library("Celery", RedisServer(False, *keys), setting, solo, PREFETCH="128")
    yield library("Celery", RedisServer(True, *keys), f"{setting}, `acks_late`", solo, PREFETCH="128", ACKS_LATE="1")

    worker = [BIN / "dramatiq", "dramatiq_app", "--processes", count]
    for durable in (False, True):
        yield library("Dramatiq", RedisServer(durable, ("hlen", "dramatiq:default.msgs")), "defaults", [worker])


def node_libraries(binary):
    def library(name, package, script, server):
        program = ["node", JS / script]
        # `drain` with these limits runs until it is stopped.
        worker = [*program, "drain", "--port", "{port}", "--conc", NODE_CONCURRENCY, "--n", 10**9, "--secs", 3600]
        producer = [*program, "enq", "--port", "{port}", "--shared", 1]
        return Library(name, npm_version(JS, package), server, "defaults", producer, [worker])

    yield library("Windlass", "windlass-queue", "windlass.mjs", WindlassServer(binary))
    for durable in (False, True):
        yield library("BullMQ", "bullmq", "bullmq.mjs", RedisServer(durable, ("llen", "bull:q:wait"), ("llen", "bull:q:active")))


def install(binary):
    """Installs the other libraries, and the packages of this checkout as deploy/dist builds them."""
    apt("redis-server")
    built = WORK / "dist"
    sh([sys.executable, ROOT / "deploy" / "dist", "--binary", binary, "--out", built, "python", "npm"])
    (wheel,) = built.glob("windlass_queue-*.whl")
    python("--force-reinstall", "--no-deps", wheel)
    python(wheel, "celery", "dramatiq", "redis", "packaging")
    (archive,) = built.glob("windlass-queue-[0-9]*.tgz")
    sh(["npm", "install", "--no-save", "--no-package-lock", "--no-audit", "--no-fund", archive], cwd=node())


def compare(binary, rounds, seconds, page, prepare_only, save):
    """Measures all libraries in turn and prints the tables. `page`, if given, gets them between its marks."""
    binary = Path(binary).resolve()
    say("installing")
    install(binary)
    if prepare_only:
        return
    languages = {"Python": list(python_libraries(binary)), "Node": list(node_libraries(binary))}
    versions = {"Python": sh([BIN / "python", "--version"]).split()[1], "Node": sh(["node", "--version"]).strip()[1:]}
    recorder = Recorder(save, {**versions, "Redis": version_of("redis-server")})
    for number in range(1, rounds + 1):
        for language, libraries in languages.items():
            for library in libraries:
                about = {"language": language, "version": library.version, "durable": library.server.durable}
                with recorder.turn(number, library.name, f"{library.setting}; {library.server.name}", **about):
                    library.measure(seconds, recorder)
                    for form in library.forms:
                        library.measure_form(form, seconds, recorder)
    text = tables.packages(recorder.rows())
    print(text)
    if page:
        report.write(page, text, "packages")
        say(f"written: {page}")
    recorder.finish()
