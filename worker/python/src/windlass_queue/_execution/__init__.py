"""Calls a handler and determines the outcome. Workers and the test helpers share this code."""


# The names that other folders use.
# mypy: implicit-reexport

from .._declarations import Handler, Registry, runs_alone, topic_matches
from .application import Application, open_lifespan
from .conclusion import announce, decide, end_timeouts, pause_despite_stop, until_stop_is_noticed
from .invocation import aexecute, execute, load_checks, wants_checks
from .job import Job, current_job, current_jobs
from .log_handler import AttemptLogHandler
from .outcome import FAILURES, OF_ATTEMPT, RELEASED, STOPPED, SUCCEEDED, SUSPENDED, Outcome, failure, outcomes_of
from .sentry import AttemptFailed
