"""Runs the steps, waits and loops of a handler."""


# The names that other folders use.
# mypy: implicit-reexport

from .branches import current_branch
from .calls import step, with_timeout
from .checks import ROLLBACK_RISK, Checks, is_autocommit, uses_django
from .children import run_all
from .children_digest import digests_agree
from .compensation import on_cancel
from .engine import Steps
from .loops import loop
from .retries import try_step
from .run import Ending
from .scopes import Scope
from .signals import Signal, receive, sleep, sleep_until, wait_for, wait_for_first
from .table import Key
from .tasks import track_tasks
from .unfinished import describe_unfinished, encode_or_convert, find_unfinished, refuse_unfinished
