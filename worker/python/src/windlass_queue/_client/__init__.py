"""Enqueues, finds, changes and awaits jobs and messages."""


# The names that other folders use.
# mypy: implicit-reexport

from .backend import WAIT_MAX, Backend, Prepared, Receipt, Server, path_of, redirect, redirected
from .backup import save_backup
from .client import AfterEnqueue, BeforeEnqueue, Client
from .erasure import Erasure, erasure_of
from .flows import ServerFlows
from .following import Feed
from .foreign import ForeignTask, is_task, task_adapter
from .handle import RESULT_NOT_KEPT, Handle, Published, PublishedMany
from .job_type import Enqueueable, JobDecorator, JobType, ManyDecorator, ManyJobType
from .polling import Polling, View, describe_state, from_view
from .schedules import Schedule, schedule_of
from .search import BulkAct, ListedJob, Search, SearchOptions, listed, quoted
from .spread import Spread, namespace_names, needs_one_namespace, open_backend
from .stream import Stream, StreamStatus, status_of
from .submission import BATCH_BYTES_MAX, BATCH_JOBS_MAX, Submission, halves
from .tracing import current_spans
