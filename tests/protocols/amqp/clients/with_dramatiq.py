"""Tests the delays, retries and dead letters of Dramatiq."""

import json
import os
import queue
import subprocess
import time

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

broker = RabbitmqBroker(url=os.environ["BROKER"], confirm_delivery=True)
runs, broken = queue.Queue(), {"order"}


@dramatiq.actor(broker=broker, max_retries=1, min_backoff=10, max_backoff=20)
def send(name, _padding=""):
    has_failed = name in broken
    runs.put((name, has_failed))
    if has_failed:
        raise RuntimeError("the mail server is down")


def return_dead_letters():
    return json.loads(subprocess.check_output([os.environ["WINDLASS"], "--json", "bulk", "return", "default.XQ", "-y"]))


# The worker cannot hold all of these unacknowledged, and the retry arrives behind them.
for _ in range(40):
    send.send_with_options(args=("tomorrow", "x" * 3_000_000), delay=86_400_000)
worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=50)
worker.start()
send.send("order")
assert [runs.get(timeout=60) for _ in range(2)] == [("order", True)] * 2

broken.clear()
deadline = time.monotonic() + 60
while return_dead_letters()["queues"] != {"default": 1}:
    assert time.monotonic() < deadline, "the message did not become a dead letter"
assert runs.get(timeout=60) == ("order", False)
