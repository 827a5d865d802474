"""Measures what the servers use during a long run, and finds what grows."""

import contextlib
import csv
import os
import statistics
import threading
import time
from pathlib import Path

from servers import Servers

SECONDS_BETWEEN_SAMPLES = 10
#: The factor by which the last quarter of a run may exceed the third. Times are noisy.
GROWTH_MAX = {"memory_mib": 1.1, "descriptors": 1.1, "disk_mib": 1.1, "enqueue_ms": 2}


class Levels:
    """Memory and descriptors are sums over all nodes."""

    def __init__(self, servers: Servers, file: Path) -> None:
        self._servers, self._file = servers, file
        self._samples: list[dict[str, float]] = []

    def measure(self, stop: threading.Event) -> None:
        with self._file.open("w", buffering=1) as file:
            rows = csv.DictWriter(file, ["time", *GROWTH_MAX])
            rows.writeheader()
            while not stop.wait(SECONDS_BETWEEN_SAMPLES):
                with contextlib.suppress(OSError):  # A node or the database is down.
                    self._samples.append(self._sample())
                    rows.writerow({name: round(value, 2) for name, value in self._samples[-1].items()})

    def _sample(self) -> dict[str, float]:
        processes = [Path(f"/proc/{node.process.pid}") for node in self._servers.nodes]
        pages = sum(int((process / "statm").read_text().split()[1]) for process in processes)
        files = (file.stat() for file in self._servers.store_directory.rglob("*"))
        return {
            "time": time.time(),
            "memory_mib": pages * os.sysconf("SC_PAGE_SIZE") / 2**20,
            "descriptors": sum(len(list((process / "fd").iterdir())) for process in processes),
            "disk_mib": sum(file.st_blocks for file in files) * 512 / 2**20,
            "enqueue_ms": statistics.median(self._time_enqueue() for _ in range(5)),
        }

    def _time_enqueue(self) -> float:
        began = time.monotonic()
        self._servers.request("POST", "/jobs", {"queue": "rust", "kind": "send", "payload": 0})
        return (time.monotonic() - began) * 1000

    def check(self) -> list[str]:
        """Prints the upper quartile of each quarter of the run, and returns the findings."""
        size, findings = len(self._samples) // 4, []
        for name, growth in GROWTH_MAX.items():
            values = [sample[name] for sample in self._samples]
            # The descriptors alternate between two levels as clients move between nodes, and so would the median.
            levels = [statistics.quantiles(values[number * size : (number + 1) * size])[2] for number in range(4)]
            print(f"{name}, by quarters: {', '.join(f'{level:.1f}' for level in levels)}", flush=True)
            if levels[3] > levels[2] * growth:
                findings.append(f"{name} grows in the second half")
        return findings
