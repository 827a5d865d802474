"""Installs the built files as a user would and runs the README's examples. A release runs this on every platform."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import sys
import tarfile
import time

from support import DEADLINE_S, DIST, ROOT, VERSION, EmptyProject, package

README = (ROOT / "README.md").read_text("utf-8")
RECEIPT = "receipt 7 sent to ada@example.org"
# Runs TypeScript on versions of Node that cannot do so themselves.
TSX = "tsx@4.23.16"


def readme_file(first_line):
    """Returns the README's code block that begins with `first_line`."""
    (block,) = re.findall(rf"(?ms)^```\w+\n({re.escape(first_line)}\n.*?)^```", README)
    return block


def readme_command(beginning):
    """Returns the words of the README's shell command that starts with `beginning`, without a final `&`."""
    (line,) = [line for line in README.splitlines() if line.startswith(beginning)]
    return [word for word in shlex.split(line, comments=True) if word != "&"]


def print_times(name, started, installed):
    now = time.monotonic()
    times = f"installed in {installed - started:.1f} s, first result after {now - started:.1f} s"
    print(f"\n{name}: {times}", file=sys.stderr)


class FirstExample(EmptyProject):
    def test_python_example_runs_after_pip_install(self):
        started = time.monotonic()
        self.pip_install(*DIST.glob("*.whl"))
        installed = time.monotonic()
        (self.folder / "app.py").write_text(readme_file("# app.py"))
        self.start_dev("windlass")
        worker = self.start(*readme_command("windlass-worker "))
        self.assertEqual(self.run_command(*readme_command("python -c ")).stdout.strip(), RECEIPT)
        print_times("Python", started, installed)
        worker.terminate()
        self.assertEqual(worker.wait(DEADLINE_S), 0, worker.log.read_text())

    def test_typescript_example_runs_after_npm_install(self):
        has_types = self.run_command("node", "-p", "Boolean(process.features.typescript)").stdout.strip() == "true"
        started = time.monotonic()
        self.npm_install(*DIST.glob("*.tgz"), *([] if has_types else [TSX]))
        installed = time.monotonic()
        (self.folder / "jobs.ts").write_text(readme_file("// jobs.ts"))
        self.start_dev("npx", "--no", "--", "windlass")
        program = self.start(*(["node"] if has_types else ["npx", "--no", "tsx"]), "jobs.ts")
        self.wait_for_line(program, RECEIPT)
        print_times("TypeScript", started, installed)

    def test_binary_from_the_archive_runs_a_job(self):
        archive = package("*.tar.gz")
        self.run_command("tar", "-xzf", archive, PATH=os.environ["PATH"])
        with tarfile.open(archive) as tar:
            self.assertEqual({member.uid for member in tar}, {0})
        self.assert_runs_a_shell_job(self.folder / archive.name.removesuffix(".tar.gz") / "windlass")


class NpmLauncher(EmptyProject):
    def setUp(self):
        super().setUp()
        self.npm_install(package("windlass-server-*.tgz"), package("windlass-queue-server-*.tgz"))
        self.windlass = self.folder / "node_modules/.bin/windlass"

    def test_signals_and_exit_status_are_passed_on(self):
        self.assertIn("--no such", self.run_command(self.windlass, "--no such", status=2).stderr)
        # The server stops gracefully, but has a handler for SIGHUP only on Linux.
        after_hangup = 0 if sys.platform == "linux" else -signal.SIGHUP
        for sent, status in ((signal.SIGTERM, 0), (signal.SIGINT, 0), (signal.SIGHUP, after_hangup)):
            with self.subTest(sent.name):
                launcher = self.start_dev(self.windlass)
                launcher.send_signal(sent)
                self.assertEqual(launcher.wait(DEADLINE_S), status, launcher.log.read_text())
                self.assertRaises(ProcessLookupError, os.kill, launcher.server_pid, 0)
        with self.subTest("the server is killed"):
            launcher = self.start_dev(self.windlass)
            os.kill(launcher.server_pid, signal.SIGKILL)
            self.assertEqual(launcher.wait(DEADLINE_S), -signal.SIGKILL)

    def test_server_stops_when_npx_is_terminated(self):
        self.start_dev("npx", "--no", "--", "windlass").terminate()
        host, port = self.env["WINDLASS_SERVER"].split(":")
        deadline = time.monotonic() + DEADLINE_S
        with self.assertRaises(ConnectionError):
            while time.monotonic() < deadline:
                socket.create_connection((host, int(port))).close()
                time.sleep(0.1)

    def test_error_names_the_missing_package_or_the_unsupported_platform(self):
        (installed,) = (self.folder / "node_modules/@windlass-queue").iterdir()
        name = json.loads((installed / "package.json").read_text())["name"]
        shutil.rmtree(installed)
        self.assertIn(f"{name}@{VERSION}", self.run_command(self.windlass, status=1).stderr)

        (self.folder / "windows.cjs").write_text('Object.defineProperty(process, "platform", { value: "win32" });')
        done = self.run_command("node", "--require", "./windows.cjs", self.windlass, status=1)
        self.assertRegex(done.stderr, "no server for win32-.*WSL")
