"""Makes jobs part of the application's database transactions."""


# The names that other folders use.
# mypy: implicit-reexport

from .framework import CallersTransaction, CustomTransaction, note_change, resolve
from .inserts_in_flight import inserting, wait_for_inserts
from .outbox import Row, ainsert, insert, row_of
from .readers import ADVICE, find_problem, warn_about
