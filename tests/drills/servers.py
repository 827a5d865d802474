"""Starts the servers of a drill: one with the embedded store, or three on PostgreSQL."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from receiver import Receiver

T = TypeVar("T")

#: The longest wait for any condition, in seconds. Only a failing drill reaches it.
TIMEOUT = 120
_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Violation(Exception):
    """The product has not kept a promise."""


class Conflict(Violation):
    """The state of a job does not allow a request."""


def until(what: str, check: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + TIMEOUT
    while not (found := check()):
        if time.monotonic() > deadline:
            raise Violation(f"timed out waiting until {what}")
        time.sleep(0.2)
    return found


def free_port() -> int:
    """Leaves a connection in TIME_WAIT, so that the system gives the port to nobody else for a minute."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        listener.accept()[0].close()
        return int(listener.getsockname()[1])


class Postgres:
    def __init__(self, directory: Path) -> None:
        self._bin = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self._data, self._port = directory / "postgres", free_port()
        self.url = f"postgres://windlass@127.0.0.1:{self._port}/postgres?sslmode=disable"
        self._data.mkdir()
        # PostgreSQL refuses to run as root.
        self._user = "postgres" if os.geteuid() == 0 else None
        if self._user:
            shutil.chown(self._data, self._user)
        self._run("initdb", "-U", "windlass", "-A", "trust", "--no-sync")

    def _run(self, program: str, *arguments: str) -> None:
        command = [str(self._bin / program), "-D", str(self._data), *arguments]
        subprocess.run(command, user=self._user, cwd="/", stdout=subprocess.DEVNULL, check=True)

    def start(self) -> None:
        options = f"-p {self._port} -h 127.0.0.1 -c unix_socket_directories="
        self._run("pg_ctl", "-w", "-l", str(self._data / "log"), "-o", options, "start")

    def kill(self) -> None:
        if (self._data / "postmaster.pid").exists():
            self._run("pg_ctl", "-m", "immediate", "stop")


class Node:
    def __init__(self, binary: Path, directory: Path, name: str, flags: list[str]) -> None:
        self.name, self.http, self.native, self.gossip = name, free_port(), free_port(), free_port()
        self._log = directory / f"{name}.log"
        self._command = [str(binary), "server", "--name", name, "--faktory", "off", *flags]
        for flag, port in ("http", self.http), ("native", self.native), ("gossip", self.gossip):
            self._command += [f"--{flag}", f"127.0.0.1:{port}"]
        self.start()

    def start(self, **variables: str) -> None:
        with self._log.open("a") as log:
            self.process = subprocess.Popen(
                self._command, stdout=log, stderr=log, cwd=self._log.parent, env=os.environ | variables
            )
        until(f"{self.name} responds", lambda: self.request("GET", "/queues", None) is not None)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def request(self, method: str, path: str, body: Any) -> Any:
        """Returns `None` if the node is unavailable, and raises if it refuses the request for good."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{self.http}/api/v1{path}", data, method=method)
        try:
            with _opener.open(request, timeout=5) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code < 500 and error.code not in (408, 429):
                refusal = Conflict if error.code == 409 else Violation
                raise refusal(f"{method} {path}: {error.read().decode()}") from None
        except OSError:
            pass
        return None

    def download(self, path: str) -> bytes:
        with _opener.open(f"http://127.0.0.1:{self.http}/api/v1{path}", timeout=TIMEOUT) as response:
            return bytes(response.read())


class Servers:
    def __init__(self, stack: contextlib.ExitStack, binary: Path, directory: Path, needs: set[str]) -> None:
        self.nodes: list[Node] = []
        self.binary = binary
        self.receiver = Receiver()
        stack.callback(self.receiver.shutdown)
        self.disk = directory / "disk"
        self.disk.mkdir()
        if "small disk" in needs:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=300m", "tmpfs", self.disk], check=True)
            stack.callback(lambda: subprocess.run(["umount", self.disk], check=True))
        #: Holds the embedded store, or the tables of PostgreSQL.
        self.store_directory = directory / "postgres/base" if "cluster" in needs else self.disk / "data"
        stores = [["--data-dir", str(self.store_directory)]]
        #: The target of the continuous backup.
        self.backup = directory / "backup"
        if "backup" in needs:
            self.backup.mkdir()
            stores[0] += ["--backup-to", str(self.backup)]
        if "cluster" in needs:
            self.postgres = Postgres(directory)
            self.postgres.start()
            stack.callback(self.postgres.kill)
            stores = [["--store", self.postgres.url]] * 3
        #: The flags that open the store and its backups.
        self.keys: list[str] = []
        if "encryption" in needs:
            keys = directory / "keys"
            keys.touch(0o600)
            keys.write_bytes(subprocess.check_output([binary, "store", "key"]))
            self.keys = ["--encryption-keys-file", str(keys)]
        for number, store in enumerate(stores, 1):
            seed = ["--seed", f"127.0.0.1:{self.nodes[0].gossip}"] if self.nodes else []
            flags = [*store, *self.keys, *seed, "--alert-url", self.receiver.url]
            self.nodes.append(Node(binary, directory, f"n{number}", flags))
            stack.callback(self.nodes[-1].kill)

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Repeats a request on all nodes until one answers. It must be safe to repeat."""

        def answers() -> list[Any]:
            found = (node.request(method, path, body) for node in self.nodes)
            return next(([answer] for answer in found if answer is not None), [])

        return until(f"{method} {path} is answered", answers)[0]

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs the command line against all nodes."""
        servers = ",".join(f"127.0.0.1:{node.native}" for node in self.nodes)
        command = [str(self.binary), *arguments, "--server", servers]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def succeed(self, *arguments: str) -> str:
        """Repeats a command until it succeeds, because another incident may be under way, and returns its output."""

        def output() -> list[str]:
            result = self.command(*arguments)
            return [result.stdout] if result.returncode == 0 else []

        return until(f"`{' '.join(arguments)}` succeeds", output)[0]

    def owner(self) -> Node:
        name = self.request("GET", "/overview")["node"]["id"]
        return next(node for node in self.nodes if node.name == name)
