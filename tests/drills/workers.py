"""Keeps the shop's three workers running, as a process manager does."""

import contextlib
import os
import resource
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
LANGUAGES = ("python", "typescript", "rust")


class Workers:
    """Each worker has its own process group, and serves the queue that is named after its language."""

    def __init__(self, directory: Path, urls: list[str], addresses: list[str]) -> None:
        self.ledger = directory / "ledger"
        self.ledger.touch()
        #: The processes that `kill` has ended.
        self.killed: set[int] = set()
        # The job `crash` must leave no core files.
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        for name in "shop.py", "shop.mjs":
            shutil.copy(HERE / name, directory)
        (directory / "node_modules").mkdir()
        (directory / "node_modules/windlass-queue").symlink_to(ROOT / "worker/typescript")
        self._directory = directory
        self._variables = {
            **os.environ,
            "SHOP_LEDGER": str(self.ledger),
            "WINDLASS_URL": ",".join(urls),
            "WINDLASS_SERVER": ",".join(addresses),
        }
        self._lock, self._is_closed = threading.Lock(), threading.Event()
        self._running = {language: self._start(language) for language in LANGUAGES}
        threading.Thread(target=self._restart_ended, daemon=True).start()

    def _start(self, language: str) -> subprocess.Popen[bytes]:
        command = {
            "python": [sys.executable, "-m", "windlass_queue", "shop:jobs"],
            "typescript": ["node", "shop.mjs"],
            "rust": [str(ROOT / "target/ci/shop")],
        }[language]
        with (self._directory / f"{language}.log").open("a") as log:
            return subprocess.Popen(
                command, cwd=self._directory, env=self._variables, stdout=log, stderr=log, start_new_session=True
            )

    def _restart_ended(self) -> None:
        while not self._is_closed.wait(0.2):
            with self._lock:
                for language, process in self._running.items():
                    if process.poll() is not None and not self._is_closed.is_set():
                        self._running[language] = self._start(language)

    def deploy(self) -> None:
        with self._lock:
            for process in self._running.values():
                process.terminate()

    def kill(self) -> None:
        with self._lock:
            groups = {process.pid for process in self._running.values()}
            for entry in Path("/proc").glob("[0-9]*"):
                with contextlib.suppress(OSError):
                    # The children of Python's supervisor have their own groups, and end with its group.
                    parent, group = (entry / "stat").read_text().rpartition(")")[2].split()[1:3]
                    if groups & {int(parent), int(group)}:
                        self.killed.add(int(entry.name))
            for group in groups:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(group, signal.SIGKILL)

    def close(self) -> None:
        self._is_closed.set()
        self.kill()
        for process in self._running.values():
            process.wait()
