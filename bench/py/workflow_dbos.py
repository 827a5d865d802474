"""A load process of bench/workflows that starts and runs workflows of DBOS."""

import os
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from dbos import DBOS, SetWorkflowID
from workflow_load import serve, settings, wait_until

# The default polling intervals are about a second, and would decide every figure.
THREADS = 8
POOL_SIZE = 20
QUEUE_CONCURRENCY = 32
QUEUE_POLL_S = 0.05
RESULT_POLL_S = 0.002
PARENT_POLL_S = 0.02
PARENTS = 32
QUEUE = "bench"


@DBOS.step()
def add_one(value: int) -> int:
    return value + 1


@DBOS.workflow()
def steps(value: int, length: int) -> int:
    for _ in range(length):
        value = add_one(value)
    return value


@DBOS.workflow()
def child(value: int) -> int:
    return value + 1


@DBOS.workflow()
def children(value: int, length: int, poll_s: float) -> int:
    for _ in range(length):
        handle = DBOS.enqueue_workflow(QUEUE, child, value)
        DBOS.wake_queue(QUEUE)
        value = handle.get_result(polling_interval_sec=poll_s)
    return value


def is_idle() -> bool:
    return not DBOS.list_workflows(status=["ENQUEUED", "PENDING"], limit=1, load_input=False, load_output=False)


class DbosLoad:
    def run_one(self, form: str, length: int) -> int:
        if form == "direct":
            return steps(0, length)
        if form == "children":
            return children(0, length, RESULT_POLL_S)
        handle = DBOS.enqueue_workflow(QUEUE, steps, 0, length)
        DBOS.wake_queue(QUEUE)
        return handle.get_result(polling_interval_sec=PARENT_POLL_S)

    def run_many(self, form: str, length: int, count: int) -> Callable[[], list[int]]:
        ids = [str(uuid.uuid4()) for _ in range(count)]

        def start(value: int) -> None:
            with SetWorkflowID(ids[value]):
                if form == "direct":
                    steps(value, length)
                elif form == "children":
                    children(value, length, PARENT_POLL_S)
                else:
                    DBOS.enqueue_workflow(QUEUE, steps, value, length)

        def read_results() -> list[int]:
            stored = DBOS.list_workflows(workflow_ids=ids, status="SUCCESS", load_input=False)
            outputs = {workflow.workflow_id: workflow.output for workflow in stored}
            return [int(outputs[each] or 0) for each in ids]

        with ThreadPoolExecutor(PARENTS if form == "children" else THREADS) as pool:
            list(pool.map(start, range(count)))
        if form == "enqueued":
            wait_until(is_idle)
        return read_results


def main() -> None:
    DBOS(
        config={
            "name": "bench",
            "system_database_url": settings().url,
            "sys_db_pool_size": POOL_SIZE,
            "executor_id": str(os.getpid()),
            "log_level": "WARNING",
        }
    )
    DBOS.launch()
    DBOS.register_queue(QUEUE, worker_concurrency=QUEUE_CONCURRENCY, polling_interval_sec=QUEUE_POLL_S)
    serve(DbosLoad())
    DBOS.destroy()


if __name__ == "__main__":
    main()
