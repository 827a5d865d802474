"""Typed background jobs, schedules and messages for the Windlass server.

    jobs = Windlass()

    @jobs.job(queue="mail")
    def send_receipt(order: int) -> str: ...

    send_receipt.enqueue(7).result(timeout=20)

Run the jobs with `windlass-worker app:jobs`.
"""

from ._app import Windlass
from ._errors import Dead, JobFailed, QueueFull, ResultGone, Retry, Snooze, Throttle, Unreachable, WindlassError
from ._handle import Handle, Published, Status
from ._http import VERSION
from ._job import Job, current_job, current_jobs
from ._job_type import JobType, ManyJobType
from ._log_handler import AttemptLogHandler
from ._options import Options, OutgoingJob, Unique
from ._quantities import Duration
from ._transaction import Row
from ._worker.worker import Worker

__version__ = VERSION
__all__ = [
    "AttemptLogHandler",
    "Dead",
    "Duration",
    "Handle",
    "Job",
    "JobFailed",
    "JobType",
    "ManyJobType",
    "Options",
    "OutgoingJob",
    "Published",
    "QueueFull",
    "ResultGone",
    "Retry",
    "Row",
    "Snooze",
    "Status",
    "Throttle",
    "Unique",
    "Unreachable",
    "Windlass",
    "WindlassError",
    "Worker",
    "current_job",
    "current_jobs",
]
