"""Builds, starts and follows workflows and batches."""


# The names that other folders use.
# mypy: implicit-reexport

from .handle import WorkflowHandle
from .members import Addition, AnyJobs, ContentKeys, Jobs, check_member
from .workflow import Link, Workflow
