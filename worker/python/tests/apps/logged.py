"""A job that logs through `logging`, in an application that has not configured any other log."""

import logging

from windlass_queue import AttemptLogHandler, Windlass

jobs = Windlass()
logging.getLogger().addHandler(AttemptLogHandler())


@jobs.job(max_attempts=1)
def charge() -> None:
    logging.getLogger("shop").info("charging")
    raise ConnectionError("refused")
