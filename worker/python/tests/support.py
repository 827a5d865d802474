"""Starts servers and workers for the tests, and waits for conditions."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from windlass_queue import Windlass

#: Generous, because the machine may be overloaded. A passing test never waits this long.
DEADLINE = 60


def until(condition, timeout=DEADLINE):
    """Waits until `condition()` is true, and returns its value."""
    end = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < end, "the condition was not met in time"
        time.sleep(0.02)
    return value


def started(trace, count=1):
    """Waits until `count` handlers of `apps.sample` have started, and returns their process ids."""
    until(lambda: len(trace.read_text().split()) >= count)
    return [int(pid) for pid in trace.read_text().split()]


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


class ServerProcess:
    """A real server on a free port. By default it keeps its jobs in memory."""

    def __init__(self, *flags, store=("--store", "memory"), env=None):
        self._flags, self._env = [*store, *flags], env or {}
        self.address = "127.0.0.1:0"
        self.start()

    def start(self):
        """Starts the server. After a `kill` it listens on the same port again."""
        ports = ["--http", self.address, "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"]
        command = [os.environ["WINDLASS_BINARY"], "--json", "server", *ports, "--log", "warn", *self._flags]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | self._env)
        self.address = json.loads(self.process.stdout.readline())["http"]
        self.url = f"http://{self.address}"
        self._client = Windlass(self.url, token=self._env.get("WINDLASS_ADMIN_TOKEN", ""), timeout=DEADLINE)

    def kill(self):
        process = self.process  # Another thread may restart the server meanwhile.
        process.kill()
        process.wait()
        process.stdout.close()

    def request(self, method, path, body=None):
        return self._client.server.request(method, path, body)

    def job(self, handle):
        return self.request("GET", f"/jobs/{handle.id}")

    def history(self, handle):
        """Returns the outcome and the error of each delivery."""
        return [(attempt["outcome"], attempt["error"]) for attempt in self.job(handle)["attempts"]]

    def jobs(self, queue="default"):
        return self.request("GET", f"/jobs?queue={queue}&limit=1000")["jobs"]


@contextlib.contextmanager
def running_worker(jobs, **options):
    """Runs `jobs.worker()` on an event loop in another thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        worker = asyncio.run_coroutine_threadsafe(jobs.worker(**options).__aenter__(), loop).result(DEADLINE)
        try:
            yield worker
        finally:
            asyncio.run_coroutine_threadsafe(worker.__aexit__(), loop).result(DEADLINE)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


class WorkerProcess:
    """The command `windlass-worker`, in a process group of its own."""

    def __init__(self, arguments, log, cwd, env):
        self._log = log
        command = [Path(sys.executable).with_name("windlass-worker"), *arguments]
        with log.open("w") as file:
            self.process = subprocess.Popen(
                command, stdout=file, stderr=file, cwd=cwd, env=os.environ | env, start_new_session=True
            )

    def log(self):
        return self._log.read_text()

    def wait(self):
        return self.process.wait(DEADLINE)

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
