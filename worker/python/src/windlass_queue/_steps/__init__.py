"""Runs the steps, waits and loops of a handler."""


# The names that other folders use.
# mypy: implicit-reexport

from .calls import run_step
from .checks import ROLLBACK_RISK, Checks, is_autocommit, uses_django
from .children import Children
from .children_digest import digests_agree
from .compensation import compensate
from .engine import ON_CANCEL_HEADER, TURN_POLL, Ending, Steps
from .loops import Loop
from .retries import TriedStep
from .signals import Receive, Signal, Sleep, Wait, WaitForFirst
from .table import Key
from .unfinished import describe_unfinished, find_unfinished, refuse_unfinished
