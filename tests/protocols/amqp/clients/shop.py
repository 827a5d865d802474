"""The Celery tasks for with_celery.py."""

import os
from pathlib import Path

from celery import Celery

app = Celery("shop", broker=os.environ["BROKER"], backend="rpc://")
app.conf.update(
    task_acks_late=True,
    worker_prefetch_multiplier=4,
    broker_connection_retry_on_startup=True,
    broker_connection_max_retries=None,
    broker_transport_options={"confirm_publish": True},
    task_publish_retry_policy={"max_retries": None, "interval_start": 0.1, "interval_max": 0.5},
)


@app.task
def note(number):
    (Path(os.environ["DONE"]) / str(number)).touch()
    return number


@app.task(bind=True)
def succeeds_at_second_try(self):
    if self.request.retries == 0:
        raise self.retry(countdown=1)
    return self.request.retries


@app.task
def charge(order, cents):
    """Fails until the file `fixed` exists."""
    if not (Path(os.environ["DONE"]) / "fixed").exists():
        raise ValueError(f"order {order} has a negative amount")
    note(cents)
