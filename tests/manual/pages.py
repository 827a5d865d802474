"""Reads the code blocks of the manual, and runs commands as a reader would."""

import os
import re
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
DIST = Path(os.environ["WINDLASS_DIST"]).resolve()
# The folder in which `check` has installed the packages, and the folders of their commands.
PROJECT = Path(os.environ["WINDLASS_PROJECT"]).resolve()
COMMANDS = [PROJECT / "venv/bin", PROJECT / "node_modules/.bin"]
RUST_PROGRAMS = Path(os.environ["WINDLASS_RUST_PROGRAMS"]).resolve()
# Only a failing test waits this long.
DEADLINE_S = 120


class Block(NamedTuple):
    language: str
    text: str

    @property
    def file(self):
        """The file that the first line names, as in `# tasks.py`."""
        found = re.match(r"(?:#|//|<!--) ([\w.]+\.(?:py|ts|html))\b", self.text)
        return found and found[1]


def blocks(page):
    return [Block(*found) for found in re.findall(r"(?ms)^```(\w+)\n(.*?)^```", page.read_text("utf-8"))]


def free_port():
    """Leaves a connection in TIME_WAIT, so that the system gives the port to nobody else for a minute."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        listener.accept()[0].close()
        return listener.getsockname()[1]


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def until(check, describe):
    deadline = time.monotonic() + DEADLINE_S
    while not check():
        assert time.monotonic() < deadline, describe()
        time.sleep(0.1)


class Process:
    """A command that keeps running, in a process group of its own."""

    def __init__(self, command, folder, env):
        self.stdout, self.stderr = (Path(tempfile.mkstemp(dir=folder, prefix=".log")[1]) for _ in range(2))
        with self.stdout.open("w") as out, self.stderr.open("w") as err:
            self.child = subprocess.Popen(
                ["bash", "-c", command], cwd=folder, env=env, stdout=out, stderr=err, start_new_session=True
            )

    def log(self):
        return f"{self.child.args[2]}\n{self.stdout.read_text()}{self.stderr.read_text()}"

    def stop(self, sent=signal.SIGINT):
        """Signals the group, as Ctrl-C does, and waits until the command has ended."""
        try:
            os.killpg(self.child.pid, sent)
        except ProcessLookupError:
            pass
        self.child.wait(DEADLINE_S)


class Shell:
    """Runs commands with the folder and the variables that the earlier ones have left.

    The server's ports are free ones, which the variables name.
    """

    def __init__(self, folder, path):
        self.folder, self.started, self.http = folder, [], free_port()
        native = f"127.0.0.1:{free_port()}"
        self.env = {key: value for key, value in os.environ.items() if not key.startswith(("WINDLASS_", "PYTHON"))}
        self.env |= {
            "PATH": os.pathsep.join([*map(str, path), os.environ["PATH"]]),
            "WINDLASS_HTTP": f"127.0.0.1:{self.http}",
            "WINDLASS_URL": f"http://127.0.0.1:{self.http}",
            "WINDLASS_NATIVE": native,
            "WINDLASS_SERVER": native,
            "WINDLASS_FAKTORY": "off",
            "WINDLASS_GOSSIP": "off",
        }

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.started:
            process.stop(signal.SIGKILL)

    def run(self, commands, check=True):
        """Returns the output of both streams."""
        with tempfile.NamedTemporaryFile() as state:
            script = ["bash", "-eo", "pipefail", "-c", f"{commands}\nenv -0 >{state.name}"]
            done = subprocess.run(
                script,
                cwd=self.folder,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=5 * DEADLINE_S,
                check=False,
            )
            assert done.returncode == 0 or not check, f"{commands}\n{done.stdout}"
            if done.returncode == 0:
                self.env = dict(pair.split("=", 1) for pair in state.read().decode().split("\0") if pair)
                self.folder = Path(self.env["PWD"])
        return done.stdout

    def start(self, command, port=None):
        process = Process(command, self.folder, self.env)
        self.started.append(process)
        if port:
            until(lambda: is_open(port) or process.child.poll() is not None, process.log)
            assert process.child.poll() is None, process.log()
        return process
