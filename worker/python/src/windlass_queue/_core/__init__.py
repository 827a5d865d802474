"""The options and rules of jobs, and the state of a running job. Nothing here sends a request."""


# The names that other folders use.
# mypy: implicit-reexport

from .attempt_log import MARK, class_path, log_entry, safe_text
from .blocking import has_event_loop, offload, pause, run_blocking, wait_for_future
from .budgets import Budget, Cost, Rates, checked_amounts, encode_rates
from .encoding import encode_json, sorted_json, with_member
from .ended import ENDED_HEADER, EndedJob, ended_job
from .flows import Flows, Leased, Member, OutgoingSignal
from .forks import ending_forks
from .handler_errors import is_from_subprocess, is_snooze, members_of, room_delay_ms, unwrapped, waits_for_room
from .headers import drop_forwarded_unique, inherit_subject, with_namespace
from .hints import CeleryHints
from .ids import derived_id
from .leftovers import LEFTOVER_POLL, Leftovers
from .logs import log, warn_once
from .options import (
    CANCELLED_AT_HEADER,
    DEFAULT_CONCURRENCY,
    DEFAULT_EXCHANGE,
    DEFAULT_QUEUE,
    DEFAULT_STOP_TIMEOUT,
    GROUP_HEADER,
    KEEP_EXPIRY_HEADER,
    LIVE_LOG_HEADER,
    ON_CANCEL_HEADER,
    PAYLOAD_DIGEST_HEADER,
    PROGRESS_HEADER,
    REDELIVER_HEADER,
    STEP_ORDER_HEADER,
    SUBJECT_HEADER,
    THROTTLES_HEADER,
    WOKEN_BY_HEADER,
    Changes,
    JobOptions,
    MessageOptions,
    Options,
    OutgoingJob,
    PublishOptions,
    Randomised,
    Unique,
    check_job,
    check_tx,
    normalized_paths,
    refuse_tx,
    refuse_unknown,
    unchanged,
    without_none,
)
from .origin import Origin
from .rules import (
    DELAY_MS_MAX,
    PAYLOAD_BYTES_MAX,
    check_flag,
    check_range,
    check_string,
    check_unique_paths,
    is_plain_queue,
    queue_name,
    stored_name,
    undeclared_queue,
)
from .running_job import (
    Fate,
    RunningJob,
    StopReason,
    running,
    timeout_error,
    waiting_for_result,
    warn_if_blocking_worker,
    worker_loops,
)
from .series import UnreadSignals, gap_test, number_in, place_in_series, positions_in
from .subprocesses import ISOLATED_MARK_VARIABLE, kill_marked, kill_trees, marking, stat
from .threads import async_form, in_daemon_thread, in_thread, start_thread
from .unawaited import UnstartedCalls, WatchedCall, must_be_awaited
from .unique_keys import unique_key
from .unset_fields import (
    UNSET_HEADER,
    KeyedDefaults,
    Unset,
    encode_marked,
    has_marks,
    loads_marked,
    with_defaults,
    without_defaults,
    without_marked,
)
