"""Typed background jobs, schedules and messages for the Windlass server.

    jobs = Windlass(strict_values=True)

    @jobs.job(queue="mail")
    def send_receipt(order: int) -> str: ...

    send_receipt.enqueue(7).result(timeout=20)

Run the jobs with `windlass-worker app:jobs`.
"""

from ._app import Windlass
from ._errors import (
    Dead,
    JobFailed,
    QueueFull,
    ResultGone,
    Retry,
    Snooze,
    StepFailed,
    StoreFull,
    Suspended,
    Throttle,
    Unreachable,
    WindlassError,
    WorkflowFailed,
)
from ._handle import Handle, Published, PublishedMany, Status
from ._http import VERSION
from ._job import Job, current_job, current_jobs
from ._job_type import JobType, ManyJobType
from ._log_handler import AttemptLogHandler
from ._nodes import Batch, BatchCounts, Node
from ._options import Options, OutgoingJob, Unique
from ._quantities import Duration
from ._search import ListedJob
from ._step_signals import Signal
from ._step_values import TIMED_OUT, TimedOut
from ._stream import Stream, StreamConsumer, StreamStart, StreamStatus
from ._stream_reader import StreamMessage
from ._transaction import Row
from ._worker.worker import Worker
from ._workflow import Workflow
from ._workflow_handle import NodeStatus, WorkflowHandle, WorkflowStatus

__version__ = VERSION
__all__ = [
    "TIMED_OUT",
    "AttemptLogHandler",
    "Batch",
    "BatchCounts",
    "Dead",
    "Duration",
    "Handle",
    "Job",
    "JobFailed",
    "JobType",
    "ListedJob",
    "ManyJobType",
    "Node",
    "NodeStatus",
    "Options",
    "OutgoingJob",
    "Published",
    "PublishedMany",
    "QueueFull",
    "ResultGone",
    "Retry",
    "Row",
    "Signal",
    "Snooze",
    "Status",
    "StepFailed",
    "StoreFull",
    "Stream",
    "StreamConsumer",
    "StreamMessage",
    "StreamStart",
    "StreamStatus",
    "Suspended",
    "Throttle",
    "TimedOut",
    "Unique",
    "Unreachable",
    "Windlass",
    "WindlassError",
    "Worker",
    "Workflow",
    "WorkflowFailed",
    "WorkflowHandle",
    "WorkflowStatus",
    "current_job",
    "current_jobs",
]
