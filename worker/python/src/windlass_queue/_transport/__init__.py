"""The HTTP client: connections, fail-over and retries."""


# The names that other folders use.
# mypy: implicit-reexport

from .connection import CLIENT_NAME, VERSION, Connection
from .frames import QUICK_WAIT, FrameExchange
from .node import Node
from .outages import PROXY_REFUSAL_TIME, aoutlast, outlast, persist
from .parsing import UNREADABLE_PAYLOAD, UNREADABLE_RESULT, parse_response
from .paths import query, segment
from .race import Repeatable
from .response_keys import entries_of
from .retries import PAUSE_MAX, Retries
from .settings import Settings
from .tokens import Secret, token_for
from .upgrade import UPGRADED_MAX
