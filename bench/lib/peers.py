"""What a rival is, and Windlass itself as one of them."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

from . import measure
from .figures import ROUNDS, SECONDS
from .sizing import Sizer

BENCH = Path(__file__).resolve().parent.parent
ROOT = BENCH.parent
WORK = ROOT / "target" / "rivals"
# Builds the server as the packages have it. Without -p, its dependencies would get the features of the tests.
BUILD = "cargo build --profile dist -p windlass-scheduler"
# Seconds that a server has to open its port, and to stop.
START_S = 90
STOP_S = 15
# The number of jobs for a run that only its time limit ends.
UNLIMITED = 100_000_000
# The time limit for filling a backlog.
FILL_S = 60

# The workloads, in the order of the tables: key, heading, what it is.
TESTS = {
    "enq1": ("one job per request, 1 producer", "one connection that waits for each confirmation"),
    "enq16": ("one job per request, 16 producers", "16 such connections"),
    "bulk": ("in batches", "pipelined or in batches, whichever the queue does best"),
    "drain": ("run a backlog", "take and acknowledge the jobs that were enqueued in batches"),
    "drain16": ("run one at a time, 16 workers", "16 consumers, each with one job at a time"),
    "both": ("enqueue and run", "at the same time, pipelined"),
    "both16": (
        "enqueue and run one at a time, 16 + 16",
        "16 producers and 16 consumers; libraries run one worker process with its usual concurrency",
    ),
    "lat": ("latency at 200/s", "from just before the enqueue to the start of the handler, on an otherwise idle system"),
}


class Missing(Exception):
    """A rival cannot be measured here, and why."""


class Sizes:
    """The length of the measurements. The numbers of jobs are for the scenarios of `--alone`."""

    def __init__(self, quick, seconds=None):
        self.quick = quick
        self.rounds = 1 if quick else ROUNDS
        self.seconds = seconds or (1 if quick else SECONDS)
        self.sizer = Sizer(self.seconds)
        self.bulk = 200_000 if quick else 1_000_000
        self.backlog = 300_000 if quick else 10_000_000
        self.timers = 50_000 if quick else 1_000_000


def have(program):
    return shutil.which(program) is not None


def say(text):
    print(text, file=sys.stderr, flush=True)


def sh(command, **more):
    """Runs a step of an installation; its last words are the reason when it fails."""
    done = subprocess.run(
        [str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **more
    )
    if done.returncode:
        last = (done.stdout.strip().splitlines() or ["no output"])[-1]
        raise Missing(f"`{' '.join(map(str, command[:4]))}…` failed: {last[:200]}")
    return done.stdout


def apt(*packages):
    """Debian packages; their services are not started."""
    missing = [name for name in packages if not version_of(name)]
    if not missing:
        return
    if not have("apt-get") or os.geteuid() != 0:
        raise Missing(f"install {' '.join(missing)} first (apt-get as root does it)")
    env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "RUNLEVEL": "1"}
    sh(["apt-get", "update", "-qq"], env=env)
    sh(["apt-get", "install", "-y", "--no-install-recommends", *missing], env=env)


def version_of(package):
    """Version of an installed Debian package without Debian's own part, or nothing."""
    if not have("dpkg-query"):
        return ""
    done = subprocess.run(
        ["dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}", package], capture_output=True, text=True
    )
    status, _, version = done.stdout.partition(" ")
    return version.split(":")[-1].split("-")[0].split("+")[0] if status == "installed" else ""


def cargo(crate, binary):
    """Builds one of the load generators, which are workspaces of their own."""
    target = WORK / "cargo"
    if not have("cargo"):
        raise Missing("cargo is needed to build the load generator")
    sh(["cargo", "build", "--release", "--locked"], cwd=BENCH / crate, env={**os.environ, "CARGO_TARGET_DIR": str(target)})
    return target / "release" / binary


def python(*packages):
    """A virtual environment with packages from PyPI; its interpreter."""
    venv = WORK / "venv"
    interpreter = venv / "bin" / "python"
    if not interpreter.exists():
        sh([sys.executable, "-m", "venv", venv])
    sh([interpreter, "-m", "pip", "install", "-q", "--disable-pip-version-check", *packages])
    return interpreter


def node():
    """The packages of bench/js from npm; the folder they are in."""
    folder = WORK / "js"
    folder.mkdir(parents=True, exist_ok=True)
    if not have("npm"):
        raise Missing("npm is needed")
    changed = not (folder / "node_modules").exists()
    for source in (BENCH / "js").iterdir():
        copy = folder / source.name
        if not copy.exists() or copy.read_bytes() != source.read_bytes():
            shutil.copy(source, copy)
            changed |= source.name == "package.json"
    if changed:
        sh(["npm", "install", "--no-audit", "--no-fund", "--no-package-lock"], cwd=folder)
    return folder


class Server:
    """A process that this program started, ended by its id."""

    def __init__(self, command, port, log, env=None, cwd=None, stop=signal.SIGTERM):
        self.stop_signal = stop
        self.log = open(log, "wb")
        self.process = subprocess.Popen(
            [str(word) for word in command], stdin=subprocess.DEVNULL, stdout=self.log, stderr=self.log, env=env, cwd=cwd
        )
        by = time.monotonic() + START_S
        while True:
            try:
                socket.create_connection(("127.0.0.1", port), 1).close()
                return
            except OSError:
                if self.process.poll() is not None or time.monotonic() > by:
                    self.stop()
                    with open(log, errors="replace") as file:
                        last = (file.read().strip().splitlines() or ["it said nothing"])[-1]
                    raise Missing(f"{command[0]} did not open port {port}: {last[:200]}") from None
                time.sleep(0.05)

    def pid(self):
        return self.process.pid

    def stop(self):
        if self.process.poll() is None:
            self.process.send_signal(self.stop_signal)
            try:
                self.process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        self.log.close()


class Peer:
    """A rival in one setting."""

    name = ""
    # "default", "durable", or both when the default is durable.
    configs = ()
    # What the setting is, for the table.
    setting = ""
    # Whether a confirmed job survives a power cut.
    durable = False
    # Outside the published suites, libraries run once: they differ by factors, and take long to start.
    once = False
    # The workloads to measure.
    tests = tuple(TESTS)
    # Rough rates, which size the first run of the workloads that end after a number of jobs.
    guesses = {}

    def prepare(self, sizes):
        """Installs it; raises Missing."""

    def version(self):
        return ""

    def measure(self, sizes):
        """Yields (test, record)."""
        raise NotImplementedError

    def sized(self, sizes, test, run):
        """Calls `run` with enough jobs to last for the time of a measurement, and returns its record."""
        return sizes.sizer.run((self, test), self.guesses.get(test, 5_000), run)

    def describe(self):
        return {
            "peer": self.name,
            "configs": list(self.configs),
            "setting": self.setting,
            "durable": self.durable,
            "version": self.version(),
        }


class Rival(Peer):
    """A queue whose load program has the phases `enq`, `drain`, `both` and `lat`."""

    server: Server | None = None
    # The number of jobs that the last measurement left in the queue.
    waiting = 0
    # The largest backlog with which the queue works.
    backlog_max = UNLIMITED

    def begin(self):
        """Provides a running server with an empty queue."""
        raise NotImplementedError

    def timed(self, phase, *arguments):
        """Runs the load program, and returns its record."""
        raise NotImplementedError

    def flags(self):
        """Returns the flags of the load program for each workload."""
        raise NotImplementedError

    def end(self):
        if self.server:
            self.server.stop()
            self.server = None

    def measure(self, sizes):
        try:
            for test in TESTS:
                if test in self.tests:
                    self.test = test
                    record = self.workload(test, sizes)
                    self.waiting = record.get("n", 0) if test == "bulk" else 0
                    yield test, record
        finally:
            self.waiting = 0
            self.end()

    def fill(self, jobs):
        """Provides a backlog of at least `jobs`. It reuses the jobs that the workload `bulk` has left."""
        waiting, self.waiting = self.waiting, 0
        if not 0 < waiting <= self.backlog_max:
            waiting = 0
            self.begin()
        if jobs > waiting:
            filled = self.timed("enq", *self.flags()["bulk"], "--n", jobs - waiting, "--secs", FILL_S)
            if "error" in filled:
                raise Missing(f"its backlog cannot be filled: {filled['error']}")

    def workload(self, test, sizes):
        flags = {"enq1": (), "enq16": ("--conns", 16), **self.flags()}[test]

        def drain(jobs):
            self.fill(jobs)
            record = self.timed("drain", *flags, "--n", jobs, "--secs", sizes.seconds)
            # A backlog that was filled in two steps repeats the numbers from which duplicates are counted.
            record.pop("twice", None)
            return record

        def both(jobs):
            self.begin()
            # The job count ends this run. A time limit would give no credit for jobs that are enqueued but have not run.
            return self.timed("both", *flags, "--n", jobs, "--secs", 3 * sizes.seconds)

        if run := {"drain": drain, "drain16": drain, "both": both, "both16": both}.get(test):
            return run(self.backlog_max) if self.backlog_max < UNLIMITED else self.sized(sizes, test, run)
        self.begin()
        return self.timed("lat" if test == "lat" else "enq", *flags, "--n", UNLIMITED, "--secs", sizes.seconds)


def fresh(name):
    """An empty directory for a server's data, on the file system of the repository."""
    folder = WORK / "data" / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return folder


class Windlass(Peer):
    """Windlass through `windlass bench`, which starts a server of its own per scenario."""

    name = "Windlass"
    configs = ("default", "durable")
    setting = "default: one `fdatasync` per group before the confirmation"
    durable = True

    guesses = {
        "enq16": 60_000,
        "bulk": 1_100_000,
        "drain": 450_000,
        "drain16": 60_000,
        "both": 400_000,
        "both16": 30_000,
        "slots16": 90_000,
        "slots256": 350_000,
        "prefetch": 450_000,
        "groups_bulk": 600_000,
    }

    def __init__(self, binary):
        self.binary = binary
        self.machine = {}

    def prepare(self, sizes):
        if not Path(self.binary).exists():
            raise Missing(f"{self.binary} is not there; `{BUILD}` makes it")

    def version(self):
        return sh([self.binary, "--version"]).split()[1]

    def bench(self, *arguments, engine=(), timeout=measure.TIMEOUT_S):
        """One call; its lines by name, and the disk as it saw it. `engine` are the processes of a database that the server stands on."""
        folder = fresh("windlass")
        command = [Path(self.binary).resolve(), "bench", *arguments, "--json"]
        record = measure.run(command, pids=engine, cwd=folder, timeout=timeout)
        if "error" in record:
            say(f"  windlass bench {arguments[0]}: {record['error']}")
            return {"error": record["error"]}
        self.machine = record["machine"]
        # Its children are the server and itself, so what the machine did beyond them was somebody else.
        others = max(0.0, record["machine_cores"] - record["client_cores"] - record["server_cores"])
        for line in record["results"]:
            # What the database does is known of the whole call only; it counts as the server's.
            if line["server_cores"] is not None:
                line["server_cores"] += record["server_cores"]
            line["machine_cores"] = (line["server_cores"] or 0) + (line["client_cores"] or 0) + others
        return record["results"]

    @staticmethod
    def record(line):
        """A line of `windlass bench` in the words of the other records."""
        latency = line.get("latency") or {}
        record = {
            "n": line["jobs"],
            "secs": line["seconds"],
            "rate": line["jobs_per_second"],
            "complete": True,
            "server_cores": line["server_cores"],
            "client_cores": line["client_cores"],
            "machine_cores": round(line["machine_cores"], 2),
            "memory_mb": round(line["server_rss_bytes"] / 1e6, 1),
            "disk_mb": round(line["disk_bytes"] / 1e6, 1),
            "details": line["details"],
        }
        if line["name"].startswith("latency"):
            record.update({key: latency[key] for key in ("p50_us", "p99_us", "p999_us", "max_us")})
            record["put_p50_us"] = line["details"]["confirmation_p50_us"]
        return record

    def calls(self, seconds):
        """Returns the calls of `windlass bench`, each with the names of its lines by workload.

        The first workload of a call needs the most jobs. A phase that is not wanted is limited to 100 ms."""
        timed, skipped = f"--seconds {seconds}s", "--seconds 100ms"
        return {
            f"latency {timed}": {"lat": "latency_200"},
            f"enqueue --concurrency 8000 {timed}": {"enq16": "enqueue_many", "enq1": "enqueue_one"},
            f"backlog {timed if 'restarted' in self.tests else skipped}": {"bulk": "backlog_enqueue", "restarted": "backlog_run"},
            f"groups --groups 1000 {timed}": {"groups_bulk": "groups_enqueue", "groups_drain": "groups_run"},
            "drain --workers 1 --concurrency 16": {"slots16": "drain"},
            "drain --workers 1 --concurrency 16 --prefetch": {"prefetch": "drain"},
            "drain --workers 1 --concurrency 256": {"slots256": "drain"},
            # The consumers of Redis have twice as many jobs in flight.
            "drain --workers 1 --concurrency 8000": {"drain": "drain"},
            "drain --workers 16 --concurrency 1": {"drain16": "drain"},
            f"both --producers 4 --concurrency 8000 {skipped}": {"both": "both"},
            f"both --workers 16 --concurrency 1 {timed}": {"both16": "both_one_by_one"},
        }

    def measure(self, sizes):
        for call, names in self.calls(sizes.seconds).items():
            tests, records = [test for test in names if test in self.tests], {}

            def run(jobs):
                lines = self.bench(*call.split(), "--jobs", jobs)
                for test in tests:
                    if isinstance(lines, dict):
                        records[test] = lines
                    else:
                        line = next(line for line in lines if line["name"] == names[test])
                        records[test] = {**self.record(line), "command": f"windlass bench {call} --jobs {jobs}"}
                return records[tests[0]]

            if tests:
                self.sized(sizes, tests[0], run)
                yield from records.items()

    def alone(self, sizes, series):
        """The scenarios that have no counterpart: large numbers. Yields their lines."""
        scenarios = [
            ("latency", "--seconds", f"{sizes.seconds}s"),
            ("stream", "--jobs", sizes.bulk),
            ("drain", "--jobs", sizes.bulk, "--workers", "1,2,8"),
            ("payloads", "--jobs", sizes.bulk // 4),
            ("queues", "--jobs", sizes.bulk // 4),
            ("connections",),
            ("timers", "--jobs", sizes.timers, "--concurrency", 8000),
            ("retries", "--jobs", sizes.bulk // 10),
            ("backlog", "--jobs", sizes.backlog, "--seconds", "20s", "--series", series),
        ]
        for arguments in scenarios:
            say(f"  {arguments[0]}")
            lines = self.bench(*arguments, timeout=300)
            if isinstance(lines, dict):
                yield arguments[0], {"name": arguments[0], **lines}
                continue
            for line in lines:
                yield arguments[0], line
