"""Records the measurements of a suite, and stores them as one JSON object per line."""

import contextlib
import json
import shlex
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from . import measure
from .figures import Record, Rows

# These flags name local files, which mean nothing to a reader of the results.
PATH_FLAGS = ("--windlass", "--loadgen", "--save", "--results", "--out")
SAVE_HELP = "store the results in this file, replacing its contents"


def load(path: Path) -> list[Record]:
    """Returns the records of a file. A missing file has none."""
    records = []
    for number, line in enumerate(path.read_text().splitlines() if path.exists() else [], 1):
        try:
            records += [json.loads(line)] if line.strip() else []
        except ValueError as error:
            raise SystemExit(f"{path}:{number}: {error}; each line must be one JSON object") from None
    return records


def command(argv: list[str]) -> str:
    """Returns a command line without the flags that name local files."""
    words = [f"bench/{Path(argv[0]).name}"]
    rest = iter(argv[1:])
    for word in rest:
        if word in PATH_FLAGS:
            next(rest, None)
        elif word.partition("=")[0] not in PATH_FLAGS:
            words.append(word)
    return shlex.join(words)


def summary(record: Record) -> str:
    if "error" in record:
        return f"failed: {record['error']}"
    formats = {
        "rate": "{:12,.0f}/s",
        "secs": "for {:.1f} s",
        "ms": "{:12,.0f} ms",
        "p50_us": "p50 {:,.0f} µs",
        "p99_us": "p99 {:,.0f} µs",
        "server_cores": "cores: server {:.2f}",
        "client_cores": "load {:.2f}",
    }
    return "  ".join(text.format(record[key]) for key, text in formats.items() if record.get(key) is not None)


class Recorder:
    """Writes the file after every measurement, so that an interrupted suite keeps its results.

    The file is not touched before the first measurement. `versions` names software that has no row of its own."""

    def __init__(self, path: Path | None, versions: dict[str, str] | None = None, append: bool = False) -> None:
        self.path, self.began, self.failures = path, time.monotonic(), 0
        self.records = Rows(load(path)).records if path and append else []
        self.current: Record = {}
        self.about: Record = {
            "record": "about",
            "command": command(sys.argv),
            "date": time.strftime("%Y-%m-%d"),
            "machine": measure.machine(),
            "versions": versions or {},
        }

    def write(self, record: Record) -> None:
        self.records.append(record)
        self.about["seconds"] = round(time.monotonic() - self.began)
        if self.path:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self.path.write_text("".join(json.dumps(each) + "\n" for each in [self.about, *self.records]))

    def add(self, test: str, record: Record) -> None:
        """Adds a measurement of the system whose turn it is."""
        self.failures += "error" in record
        self.write({"record": "measured", **self.current, "test": test, **record})
        print(f"  {test:14} {summary(record)}", file=sys.stderr, flush=True)

    @contextlib.contextmanager
    def turn(self, number: int, peer: str, setting: str = "", **more: Any) -> Iterator[None]:
        """Encloses one round of one system. If it fails, the error is recorded and the suite continues."""
        self.current = {"peer": peer, "setting": setting, "round": number, **more}
        print(f"[{time.monotonic() - self.began:4.0f} s] round {number}: {peer}  {setting}", file=sys.stderr, flush=True)
        try:
            yield
        except Exception as error:  # noqa: BLE001
            why = f"{type(error).__name__}: {error}"
            self.add("", {"error": why, "missing": why})

    def rows(self) -> Rows:
        return Rows([self.about, *self.records])

    def finish(self) -> None:
        """Exits with an error if a measurement has failed."""
        if self.failures:
            raise SystemExit(f"failed measurements: {self.failures}; the errors are above")
