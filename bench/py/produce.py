"""Enqueues empty jobs and prints how many and in what time.

Usage: produce.py windlass|celery|dramatiq --n N --secs S --window W --conns THREADS [--form model|aenqueue]"""

import argparse
import asyncio
import json
import time
from concurrent.futures import ThreadPoolExecutor

PAYLOAD = "x" * 100


def sender(library, form):
    """Returns a function that enqueues a number of jobs. Only Windlass has a call for several."""
    if form == "model":
        from windlass_app import Order, noop_of_model

        order = Order(id=1, customer="acme", note=PAYLOAD)
        return lambda count: [noop_of_model.enqueue(order) for _ in range(count)]
    if library == "windlass":
        from windlass_app import jobs, noop

        return lambda count: noop.enqueue(PAYLOAD) if count == 1 else jobs.enqueue_many([noop.job(PAYLOAD) for _ in range(count)])
    if library == "celery":
        from celery_app import noop

        return lambda count: [noop.delay(PAYLOAD) for _ in range(count)]
    from dramatiq_app import noop

    return lambda count: [noop.send(PAYLOAD) for _ in range(count)]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("library", choices=["windlass", "celery", "dramatiq"])
    for name in ("--n", "--secs", "--window", "--conns"):
        parser.add_argument(name, type=int, required=True)
    parser.add_argument("--form", choices=["model", "aenqueue"], help="for Windlass, with --window 1")
    args = parser.parse_args()
    send, share = sender(args.library, args.form), args.n // args.conns
    started = time.monotonic()

    def produce(_: int) -> int:
        sent = 0
        while sent < share and time.monotonic() - started < args.secs:
            count = min(args.window, share - sent)
            send(count)
            sent += count
        return sent

    async def aproduce() -> int:
        from windlass_app import noop

        sent = 0
        while sent < share and time.monotonic() - started < args.secs:
            await noop.aenqueue(PAYLOAD)
            sent += 1
        return sent

    with ThreadPoolExecutor(args.conns) as threads:
        sent = sum(threads.map((lambda _: asyncio.run(aproduce())) if args.form == "aenqueue" else produce, range(args.conns)))
    print(json.dumps({"n": sent, "secs": time.monotonic() - started}))


if __name__ == "__main__":
    main()
