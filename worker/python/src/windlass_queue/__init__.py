"""Typed background jobs, schedules and messages for the Windlass server.

```python
from windlass_queue import Windlass

jobs = Windlass()

@jobs.job(queue="mail")
def send_receipt(order: int) -> str:
    return f"sent {order}"

def checkout() -> str:
    return send_receipt.enqueue(7).result(timeout=20)
```

Save this as `app.py`, and run its jobs with `windlass-worker app:jobs`.

| to | see |
|---|---|
| connect, and declare jobs | `Windlass`, `Windlass.job`, `Windlass.many` |
| enqueue a job | `Enqueueable.enqueue`, `Enqueueable.using`, `Options`, `Unique`, `Windlass.enqueue_many` |
| await, change or cancel jobs | `Handle`, `Enqueueable.find`, `Windlass.list_jobs`, `Windlass.cancel_jobs` |
| send a signal | `Signal`, `Handle.signal`, `Enqueueable.by_key`, `Enqueueable.by_idempotency_key` |
| react to a failure | `Enqueueable.on_failure`, `Job.on_cancel`, `ChildFailed` |
| write a handler, with steps and signals | `current_job`, `Job`, `Retry`, `Dead`, `Snooze`, `Throttle` |
| show a job's output and progress live | `Job.emit`, `Job.progress`, `Handle.follow`, `Handle.sse` |
| build a workflow | `Windlass.workflow`, `Windlass.chain`, `Workflow`, `WorkflowHandle` |
| publish and read messages | `Windlass.publish`, `Windlass.subscribe`, `Stream` |
| declare schedules and limits | `Windlass.schedule`, `Windlass.limit`, `Windlass.retain`, `Windlass.apply` |
| manage schedules at run time | `Windlass.put_schedule`, `Windlass.schedules`, `Windlass.trigger_schedule` |
| handle errors | `WindlassError` and its subclasses |
| test an application | `windlass_queue.testing` |
| use Django | `windlass_queue.django` |

Each method that sends a request, except `Windlass.apply`, has an async form whose name begins with `a`, such as
`aenqueue`. Every such method can raise `Unreachable`, or `WindlassError` if the server refuses the request. A
`Duration` that is a number is in seconds.

The examples below continue the first example on the manual's page "Python". That page also has the rules for arguments
and results, and "The Python worker" describes the command `windlass-worker`.
"""

import importlib
from typing import TYPE_CHECKING, Any, Final

from . import _quantities
from ._app import Windlass
from ._client import stream as _stream
from ._client import waiting as _waiting
from ._client.erasure import Erasure
from ._client.events import DiscardEvent, DroppedEvent, EndEvent, Event, LogEvent, OutputEvent, ProgressEvent
from ._client.handle import Attempt, Handle, Progress, Published, PublishedMany, Status, Step
from ._client.job_type import Enqueueable, JobType, ManyJobType
from ._client.key_handle import KeyHandle
from ._client.schedules import Schedule
from ._client.search import ListedJob
from ._client.stream import Stream, StreamConsumer, StreamStatus
from ._client.stream_reader import StreamMessage
from ._client.waiting import BudgetWait, ChildrenWait, SignalWait, SleepWait, StepRetryWait
from ._core.budgets import Budget, Cost
from ._core.ended import EndedJob
from ._core.options import Options, OutgoingJob, Unique
from ._errors import (
    ChildFailed,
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
    ValueNotSaved,
    WindlassError,
    WorkflowFailed,
)
from ._transactions.outbox import Row
from ._transport.connection import VERSION
from ._values.signals import Signal
from ._values.stored import TimedOut
from ._workflows.handle import NodeStatus, WorkflowHandle, WorkflowStatus
from ._workflows.nodes import Batch, BatchCounts, Node
from ._workflows.workflow import Workflow

# These names are imported at first use, so that a program that only enqueues loads neither the worker nor the steps.
if TYPE_CHECKING:
    from ._execution import AttemptLogHandler, Job, current_job, current_jobs
    from ._steps import with_cost, with_timeout
    from ._worker.worker import Worker
else:
    _MODULE_OF = {
        **dict.fromkeys(["AttemptLogHandler", "Job", "current_job", "current_jobs"], "._execution"),
        **dict.fromkeys(["with_cost", "with_timeout"], "._steps"),
        "Worker": "._worker.worker",
    }

    def __getattr__(name: str) -> Any:
        if name not in _MODULE_OF:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return globals().setdefault(name, getattr(importlib.import_module(_MODULE_OF[name], __name__), name))

    def __dir__() -> list[str]:
        return sorted({*globals(), *_MODULE_OF})


# pdoc finds the docstring of a variable only in the module that exports it.
Duration = _quantities.Duration
"""Seconds, a `timedelta`, or a string such as `"250ms"`, `"2m"` or `"1h 30m"`. The units are ms, s, m, h, d and w."""

StreamStart = _stream.StreamStart
"""Where a reader starts: `"first"`, `"last"`, `"next"`, an offset, an aware `datetime`, a `timedelta` as an age, or a
text such as `"2h"` or `"2030-01-31T09:30:00Z"`.
"""

WaitingFor = _waiting.WaitingFor
"""An entry of `Status.waiting_for`. Each has a `name`, and a `type` such as `"signal"`. Times are in UTC."""

TIMED_OUT: Final = TimedOut.TIMED_OUT
"""The result of `Job.wait_for`, `Job.wait_for_first` and `Job.receive` at a timeout. It is false in a condition."""

__version__ = VERSION
__all__ = [  # noqa: RUF022  The reference lists the names in this order.
    "Windlass",
    "JobType",
    "ManyJobType",
    "Enqueueable",
    "Options",
    "Unique",
    "Duration",
    "OutgoingJob",
    "Row",
    "Handle",
    "KeyHandle",
    "Status",
    "WaitingFor",
    "SignalWait",
    "SleepWait",
    "StepRetryWait",
    "ChildrenWait",
    "BudgetWait",
    "EndedJob",
    "Progress",
    "Attempt",
    "Event",
    "OutputEvent",
    "LogEvent",
    "ProgressEvent",
    "DiscardEvent",
    "DroppedEvent",
    "EndEvent",
    "ListedJob",
    "Schedule",
    "Erasure",
    "current_job",
    "current_jobs",
    "Job",
    "Signal",
    "TIMED_OUT",
    "TimedOut",
    "Retry",
    "Dead",
    "Snooze",
    "Throttle",
    "StepFailed",
    "ChildFailed",
    "Step",
    "ValueNotSaved",
    "with_timeout",
    "with_cost",
    "Budget",
    "Cost",
    "Suspended",
    "AttemptLogHandler",
    "Worker",
    "Workflow",
    "Node",
    "Batch",
    "BatchCounts",
    "WorkflowHandle",
    "WorkflowStatus",
    "NodeStatus",
    "Published",
    "PublishedMany",
    "Stream",
    "StreamStart",
    "StreamMessage",
    "StreamStatus",
    "StreamConsumer",
    "WindlassError",
    "Unreachable",
    "StoreFull",
    "QueueFull",
    "JobFailed",
    "WorkflowFailed",
    "ResultGone",
]
