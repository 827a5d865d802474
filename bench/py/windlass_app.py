"""The Windlass application, for the producer and for its worker."""

from windlass_queue import Windlass

jobs = Windlass()


@jobs.job()
def noop(payload: str) -> None:
    pass
