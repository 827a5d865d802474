"""Shared by the tests of the packages. They use only the standard library, so that they run on every platform.

WINDLASS_DIST names the folder with the packages; the default is target/dist."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DIST = Path(os.environ.get("WINDLASS_DIST", ROOT / "target/dist")).resolve()
VERSION = re.search(r'(?m)^version = "(.*)"$', (ROOT / "Cargo.toml").read_text("utf-8"))[1]
DEADLINE_S = 300
DEV = ["--json", "dev", "--http", "127.0.0.1:0", "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"]


def package(pattern):
    """Returns the one built file that matches `pattern`."""
    (path,) = DIST.glob(pattern)
    return path


class EmptyProject(unittest.TestCase):
    """Runs each test in an empty folder outside the checkout, with a PATH that has no compiler."""

    def setUp(self):
        temporary = tempfile.TemporaryDirectory(prefix="windlass-install.")
        self.addCleanup(temporary.cleanup)
        self.folder = Path(temporary.name).resolve()
        tools = self.folder / "tools"
        tools.mkdir()
        for name in ("sh", "git", "node", "npm", "npx"):
            if path := shutil.which(name):
                (tools / name).symlink_to(path)
        inherited = {key: value for key, value in os.environ.items() if not key.startswith(("WINDLASS_", "PYTHONPATH"))}
        self.env = {**inherited, "PATH": f"{self.folder / 'venv/bin'}:{tools}"}

    def run_command(self, *command, status=0, **variables):
        env = {**self.env, **variables}
        done = subprocess.run(
            command, cwd=self.folder, env=env, capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )
        self.assertEqual(done.returncode, status, f"{command}\n{done.stdout}{done.stderr}")
        return done

    def pip_install(self, *arguments):
        if not (self.folder / "venv").exists():
            # Debian's Python cannot put pip into a virtual environment without another package.
            self.run_command(sys.executable, "-m", "venv", "--without-pip", "venv")
        self.run_command(sys.executable, "-m", "pip", "--python", "venv/bin/python", "install", *arguments)

    def npm_install(self, *arguments):
        (self.folder / "package.json").write_text('{"type": "module"}')
        self.run_command("npm", "install", "--no-audit", "--no-fund", *arguments)

    def start(self, *command):
        """Starts a process in a group of its own, which is killed after the test. Its output goes to `process.log`."""
        descriptor, log = tempfile.mkstemp(dir=self.folder, suffix=".log")
        with os.fdopen(descriptor, "w") as output:
            process = subprocess.Popen(
                command, cwd=self.folder, env=self.env, stdout=output, stderr=output, start_new_session=True
            )
        process.log = Path(log)
        self.addCleanup(kill_group, process)
        return process

    def wait_for_line(self, process, text):
        """Returns the first line of the process's output that contains `text`."""
        deadline = time.monotonic() + DEADLINE_S
        while True:
            has_ended = process.poll() is not None
            output = process.log.read_text("utf-8", errors="replace")
            for line in output.split("\n")[:-1]:
                if text in line:
                    return line
            if has_ended or time.monotonic() > deadline:
                self.fail(f"{process.args} did not print {text!r}:\n{output}")
            time.sleep(0.05)

    def start_dev(self, *windlass):
        """Starts `windlass dev` on free ports, and directs later commands to it."""
        process = self.start(*windlass, *DEV)
        ready = json.loads(self.wait_for_line(process, '"ready"'))
        self.assertEqual(ready["version"], VERSION)
        self.env.update(WINDLASS_URL=f"http://{ready['http']}", WINDLASS_SERVER=ready["native"])
        process.server_pid = ready["pid"]
        return process

    def assert_runs_a_shell_job(self, windlass):
        self.start_dev(windlass)
        done = self.run_command(windlass, "job", "enqueue", "shell", "--payload", '"echo $((6 * 7))!"', "--wait")
        self.assertIn("42!", done.stdout)


def kill_group(process):
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except (ProcessLookupError, PermissionError):
        # macOS reports the second error if the group has only zombies.
        pass
    process.wait()
