"""The worker on a developer's machine."""

import os
import pty
import select
import signal
import subprocess
import sys

from support import DEADLINE, until

from windlass_queue import Windlass

APP = """
from windlass_queue import Windlass
jobs = Windlass()
@jobs.job
def version():
    {}
"""


def test_reload_follows_python_files_and_survives_a_syntax_error(server, start_worker, tmp_path):
    version = Windlass(server.url).job(kind="version")(lambda: None)
    (tmp_path / "app.py").write_text(APP.format("return 1"))
    worker = start_worker(server, "app:jobs", "--reload", cwd=tmp_path, PYTHONDONTWRITEBYTECODE="1")
    assert version.enqueue().result(DEADLINE) == 1
    (tmp_path / "journal").write_text("not Python")
    (tmp_path / "app.py").write_text(APP.format("return ("))
    until(lambda: "waiting for a file to change" in worker.log())
    (tmp_path / "app.py").write_text(APP.format("return 2"))
    assert version.enqueue().result(DEADLINE) == 2
    worker.process.send_signal(signal.SIGINT)
    assert worker.wait() == 0
    assert {line.split()[5] for line in worker.log().splitlines() if "has changed" in line} == {"app.py"}


def test_breakpoint_reads_from_the_terminal(server, tmp_path):
    version = Windlass(server.url).job(kind="version", max_attempts=1)(lambda: None)
    (tmp_path / "app.py").write_text(APP.format("found = []; breakpoint(); return found"))
    terminal, other_end = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), other_end)
    command, env = [sys.executable, "-m", "windlass_queue", "app:jobs"], os.environ | {"WINDLASS_URL": server.url}
    with subprocess.Popen(command, cwd=tmp_path, env=env, **streams) as worker:
        try:
            handle, shown = version.enqueue(), b""
            while b"(Pdb)" not in shown:
                assert select.select([terminal], [], [], DEADLINE)[0]
                shown += os.read(terminal, 4096)
            os.write(terminal, b"found.append(7)\ncontinue\n")
            assert handle.result(DEADLINE) == [7]
        finally:
            worker.terminate()
    os.close(terminal)
    os.close(other_end)
