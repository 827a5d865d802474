"""Lets a released package suspend jobs, and finishes them with this one under the newest defaults.

Usage: continue_released.py RELEASED_SOURCE. `check-versions` runs it. The workers are further processes of this program.
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from windlass_queue import Windlass, current_job

SERVER_FLAGS = (
    "--json server --store memory --http 127.0.0.1:0 --native 127.0.0.1:0 --faktory off --gossip off --log warn"
)
DEADLINE = 60


def work(ledger, options):
    app = Windlass(**json.loads(options))

    def record(name):
        with open(ledger, "a") as file:
            print(name, file=file)

    async def effect(name, delay=0.0):
        await asyncio.sleep(delay)
        record(name)
        return name

    @app.job(kind="order")
    async def order():
        job = current_job()
        booked = await asyncio.gather(job.astep("hotel", effect, "hotel", 0.1), job.astep("car", effect, "car"))
        await job.asleep("pause", "10ms")
        answer = await job.await_for("approved", str)
        await asyncio.gather(*(job.astep(f"pay-{it}", effect, f"pay {it} {answer}") for it in booked))
        return "windlass-step-order" in job.headers

    async def serve():
        async with app.worker():
            await asyncio.sleep(2 * DEADLINE)

    asyncio.run(serve())


def main(released_source, ledger):
    def start(options, **environment):
        command = [sys.executable, __file__, "--work", ledger, json.dumps(options)]
        processes.append(subprocess.Popen(command, env=os.environ | {"WINDLASS_URL": url} | environment))
        return processes[-1]

    processes = [subprocess.Popen([os.environ["WINDLASS_BINARY"], *SERVER_FLAGS.split()], stdout=subprocess.PIPE)]
    try:
        url = f"http://{json.loads(processes[0].stdout.readline())['http']}"
        app, old = Windlass(url), start({}, PYTHONPATH=released_source)

        @app.job(kind="order")
        def order() -> bool: ...

        handle, deadline = order.enqueue(), time.monotonic() + DEADLINE
        while "approved" not in [step.name for step in handle.steps()]:
            assert time.monotonic() < deadline, "the released package has not suspended the job"
            time.sleep(0.05)
        old.kill()
        old.wait()
        start({"defaults": 2028})
        handle.signal("approved", "yes")
        assert handle.result(timeout=DEADLINE) is False, "the job has changed its order"
        assert sorted(Path(ledger).read_text().splitlines()) == ["car", "hotel", "pay car yes", "pay hotel yes"]
    finally:
        for process in reversed(processes):
            process.kill()
            process.wait()


if __name__ == "__main__":
    if sys.argv[1] == "--work":
        work(*sys.argv[2:])
    else:
        with tempfile.TemporaryDirectory() as folder:
            main(sys.argv[1], f"{folder}/ledger")
