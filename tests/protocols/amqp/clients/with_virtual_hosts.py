"""Runs the same Celery application in two virtual hosts, both with the queue `celery`."""

import os
import subprocess
import sys
from pathlib import Path

from celery import Celery

NUMBERS = {"shop": range(40), "blog": range(100, 140)}

server, done = sys.argv[1], Path(sys.argv[2])
workers = []
try:
    for name in NUMBERS:
        (done / name).mkdir()
        env = {**os.environ, "BROKER": f"{server}/{name}", "DONE": str(done / name), "C_FORCE_ROOT": "1"}
        command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool", "solo"]
        workers.append(subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL))
    for name, numbers in NUMBERS.items():
        app = Celery(name, broker=f"{server}/{name}", backend="rpc://")
        results = [app.send_task("shop.note", [number]) for number in numbers]
        assert [result.get(timeout=180) for result in results] == list(numbers)
    for name, numbers in NUMBERS.items():
        ran = sorted(int(path.name) for path in (done / name).iterdir())
        assert ran == list(numbers), f"the worker of {name} ran {ran}"
finally:
    for worker in workers:
        worker.kill()
        worker.wait()
