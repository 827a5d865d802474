"""Runs the steps, waits and loops of a handler.

A *run* is one call of the handler, a *branch* is one of its tasks or threads, and a *turn* is one call of a
loop's function. The server stores an *entry*, or record, for each step, wait and signal of a job. A wait is
*open* until a signal or its timeout *ends* it. In an *ordered* run, steps and waits return in the order of
the times of their entries. The *version* of a run counts the changes of its state, and so shows which of two
events came first.
"""


# The names that other folders use.
# mypy: implicit-reexport

from .branches import current_branch, frames_of, module_of
from .calls import step, with_timeout
from .checks import ROLLBACK_RISK, Checks
from .children import run_all
from .children_digest import digests_agree
from .compensation import on_cancel
from .costs import used, with_cost
from .engine import Steps
from .loops import loop
from .retries import try_step
from .run import Ending
from .scopes import Scope
from .signals import receive, sleep, sleep_until, wait_for, wait_for_first
from .table import FAILED, Key
from .tasks import track_tasks
from .unfinished import describe_unfinished, encode_or_convert, find_unfinished, refuse_unfinished
