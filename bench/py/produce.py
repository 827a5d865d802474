"""Enqueues empty jobs and prints how many and in what time.

Usage: produce.py windlass|celery|dramatiq --n N --secs S --window W --conns THREADS"""

import argparse
import json
import time
from concurrent.futures import ThreadPoolExecutor

PAYLOAD = "x" * 100


def sender(library):
    """Returns a function that enqueues a number of jobs. Only Windlass has a call for several."""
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
    args = parser.parse_args()
    send, share = sender(args.library), args.n // args.conns
    started = time.monotonic()

    def produce(_: int) -> int:
        sent = 0
        while sent < share and time.monotonic() - started < args.secs:
            count = min(args.window, share - sent)
            send(count)
            sent += count
        return sent

    with ThreadPoolExecutor(args.conns) as threads:
        sent = sum(threads.map(produce, range(args.conns)))
    print(json.dumps({"n": sent, "secs": time.monotonic() - started}))


if __name__ == "__main__":
    main()
