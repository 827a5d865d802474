"""Jobs whose subprocesses are killed, or whose forks do not exit."""

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

from windlass_queue import Windlass, current_job

jobs = Windlass()


def convert(how: str, trace: Path) -> int:
    """Blocks in its first run, ignores the exit status, and returns the number of its runs."""
    run = os.system if how == "system" else partial(subprocess.run, shell=True, check=False)
    run(f"echo $$ >>{trace}; [ $(wc -l <{trace}) -gt 1 ] || sleep 600")
    return len(trace.read_text().split())


@jobs.job(backoff="fixed:1ms")
def in_step(how: str, trace: Path) -> int:
    return current_job().step("convert", convert, how, trace)


@jobs.job
def without_step(trace: Path) -> int:
    return convert("run", trace)


def fork(ending: str) -> int | str:
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if ending == "exit":
        sys.exit(7)
    if ending == "raise":
        raise ValueError("in the child")
    return "from the child"


@jobs.job(max_attempts=1)
def in_handler(ending: str) -> int | str:
    return fork(ending)


@jobs.job(max_attempts=1)
async def in_coroutine(ending: str) -> int | str:
    return fork(ending)


@jobs.job(max_attempts=1)
def in_saved_step(ending: str) -> int | str:
    return current_job().step("fork", fork, ending)
