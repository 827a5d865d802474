"""An application with isolated jobs, whose processes do not end by themselves after a failure."""

import asyncio
import contextlib
import os
import threading
import time
from pathlib import Path

from windlass_queue import Dead, Retry, Windlass

#: The files to create when the lifespan begins to end.
markers = []


@contextlib.asynccontextmanager
async def lifespan():
    yield
    for marker in markers:
        marker.touch()
        await asyncio.sleep(600)


jobs = Windlass(lifespan=lifespan)

if "SLOW_SENTRY" in os.environ:
    import sentry_sdk

    sentry_sdk.init(transport=lambda _event: None)
    sentry_sdk.flush = lambda *_: time.sleep(2.5)


@jobs.job(isolate=True, timeout="2s", backoff="fixed:1h")
def give_up(closing: Path) -> None:
    markers.append(closing)
    threading.Thread(target=time.sleep, args=[600], daemon=True).start()
    raise Dead("no such patient")


@jobs.job(isolate=True, timeout="2s", backoff="fixed:1h")
async def come_back(closing: Path) -> None:
    markers.append(closing)
    threading.Thread(target=time.sleep, args=[600], daemon=True).start()
    raise Retry("the clinic is closed", after="1d")


@jobs.job(isolate=True, timeout="2s", backoff="fixed:1h")
def keep_process() -> None:
    raise Dead("no such patient")
