"""The shop of bench/incidents on Windlass. As a program, it is the producer."""

import os

from shop_jobs import ATTEMPTS, handle, produce
from windlass_queue import Windlass

jobs = Windlass()
task = jobs.job(queue="shop", max_attempts=ATTEMPTS, backoff="fixed:0s", isolate=bool(os.environ["SHOP_ISOLATE"]))(handle)

if __name__ == "__main__":
    produce(lambda job: task.using(idempotency_key=job).enqueue(job))
