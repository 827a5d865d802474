"""An application whose job writes to both output streams."""

import sys

from windlass_queue import Windlass

jobs = Windlass()


@jobs.job
def report() -> None:
    for stream in (sys.stdout, sys.stderr):
        print("done", file=stream, flush=True)
