"""The command `windlass-worker`. Other entry points, such as `manage.py`, use `add_arguments` and `run`."""

import argparse
import importlib.util
import sys
from collections.abc import Sequence

from ._core import DEFAULT_CONCURRENCY, DEFAULT_STOP_TIMEOUT
from ._declarations import prune_schedules
from ._errors import WindlassError
from ._execution import wants_checks
from ._patches import installer
from ._patches.output import tolerate_unwritable_output
from ._quantities import seconds, size_bytes
from ._supervisor.process import Plan
from ._supervisor.reload import run_with_reload
from ._supervisor.supervisor import Supervisor
from ._supervisor.targets import TargetError, configure_logging, load
from ._transport import VERSION
from ._worker.options import DEFAULT_STUCK_TIMEOUT, WorkerOptions

PROCESSES_MAX = 1_000
_EXIT_USAGE = 2


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="windlass-worker",
        description="Runs the jobs of a Python application.",
        epilog="The server and its token come from the application's Windlass(...), or from WINDLASS_URL, "
        "WINDLASS_ACCESS_TOKEN, WINDLASS_ACCESS_TOKEN_FILE and WINDLASS_TLS_CA.",
    )
    parser.add_argument("targets", nargs="+", metavar="MODULE:NAME", help="the Windlass object, such as app:jobs")
    parser.add_argument("--version", action="version", version=f"windlass-worker {VERSION}")
    add_arguments(parser)
    arguments = parser.parse_args(argv)
    return run(arguments.targets, arguments)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags that `run` reads."""

    def add(flag: str, metavar: str, help: str, default: object = None, *, repeated: bool = False) -> None:
        help += "" if default is None else f" (default: {default})"
        convert = int if metavar == "N" else str
        action = "append" if repeated else "store"
        parser.add_argument(flag, metavar=metavar, help=help, default=default, type=convert, action=action)

    def switch(flag: str, help: str) -> None:
        parser.add_argument(flag, action="store_true", help=help)

    add("--processes", "N", "the number of worker processes", 1)
    add("--concurrency", "N", "the number of handlers that each process runs at once", DEFAULT_CONCURRENCY)
    add("--queues", "A,B", "the queues, with optional weights as in urgent=10,mail; by default all", repeated=True)
    switch("--strict", "use a queue only when all before it are empty")
    add("--label", "LABEL", "a label of this worker, for jobs that need it; may be repeated", repeated=True)
    add("--name", "NAME", "the name in the list of workers; by default the host and process id")
    add("--probe", "HOST:PORT", "serve /healthz and /readyz at this address; by default $WINDLASS_PROBE")
    add("--max-jobs", "N", "replace a process after it has taken this many jobs")
    memory = "replace a process once it uses this much memory, such as 512MiB; that of an isolated job is killed"
    add("--max-memory", "SIZE", memory)
    switch("--isolate", "run one job at a time in each process, so that a crash or timeout ends no other job")
    stop = "how long jobs may still run after SIGTERM or Ctrl-C, or never for no limit"
    add("--stop-timeout", "TIME", stop, f"{DEFAULT_STOP_TIMEOUT}s")
    switch("--release-on-stop", "after the stop timeout, return even a job with only one attempt to its queue")
    stuck = "abandon a handler that still runs this long after a cancellation or timeout, and replace its process"
    add("--stuck-timeout", "TIME", stuck, f"{DEFAULT_STUCK_TIMEOUT}s")
    add("--lease", "TIME", "how long a job stays with this worker without a heartbeat; by default as the server sets")
    switch("--stop-unconfirmed", "interrupt a job when the server has not confirmed its lease for the time of --lease")
    levels = ["DEBUG", "INFO", "WARNING", "ERROR"]
    parser.add_argument("--log-level", type=str.upper, choices=levels, help="the level of the log (default: INFO)")
    switch("--apply", "store the declarations, such as schedules, and exit")
    switch("--prune", "with --apply, delete the schedules that the application declared earlier and no longer declares")
    switch("--checks", "look for mistakes in handlers, as --reload does; for development")
    switch("--no-patches", "replace no function of another package")
    switch("--reload", "restart when a Python file below the current directory changes; for development")


def run(targets: Sequence[str], arguments: argparse.Namespace) -> int:
    """Runs the supervisor until a signal stops it, and returns the exit status. Call it in the main thread."""
    try:
        options = _options(arguments)
    except ValueError as error:
        return _fail(error, _EXIT_USAGE)
    if arguments.apply:
        return _apply(targets, arguments.prune)
    installer.is_enabled = options.patches
    tolerate_unwritable_output()
    configure_logging(arguments.log_level)
    plan = Plan(list(targets), options, arguments.log_level)
    try:
        return run_with_reload(plan) if arguments.reload else Supervisor(plan).run()
    except WindlassError as error:
        return _fail(error, 1)


def _options(given: argparse.Namespace) -> WorkerOptions:
    if given.prune and not given.apply:
        raise ValueError("--prune needs --apply, because an old worker that restarts would delete new schedules")
    if given.reload and given.apply:
        raise ValueError("--reload has no effect with --apply, which exits at once")
    if given.reload and importlib.util.find_spec("watchfiles") is None:
        raise ValueError("--reload needs the package watchfiles; install windlass-queue[reload]")
    if not 1 <= given.processes <= PROCESSES_MAX:
        raise ValueError(f"--processes must be from 1 to {PROCESSES_MAX}, not {given.processes}")
    if given.max_jobs is not None and given.max_jobs < 1:
        raise ValueError(f"--max-jobs must be at least 1, not {given.max_jobs}")
    memory = None if given.max_memory is None else size_bytes(given.max_memory, "--max-memory")
    if memory is not None and memory < 1024 * 1024:
        raise ValueError(f"--max-memory is only {memory} bytes; write it with a unit, such as 512MiB")
    return WorkerOptions.parse(
        given.queues,
        given.strict,
        given.concurrency,
        given.label or (),
        given.stop_timeout,
        given.lease,
        checks=given.checks or wants_checks(given.reload),
        probe=given.probe,
        name=given.name,
        release_on_stop=given.release_on_stop,
        stop_unconfirmed=given.stop_unconfirmed,
        patches=not given.no_patches,
        stuck_timeout=seconds(given.stuck_timeout, "--stuck-timeout"),
        processes=given.processes,
        max_jobs=given.max_jobs,
        max_memory_bytes=memory,
        isolate=given.isolate,
        has_configured_queues=getattr(given, "has_configured_queues", False),
    )


def _apply(targets: Sequence[str], prune: bool) -> int:
    try:
        apps = load(targets)
        if prune and all(app._declarations.name is None for app in apps):
            apps[0]._declarations.require_name()
        lines = [f"stored {description}" for app in apps for description in app.apply()]
        # Objects with the same name are parts of one application, so they are pruned together.
        deleted = prune_schedules(apps[0]._servers()[0], [app._declarations for app in apps]) if prune else []
    except (TargetError, ValueError, WindlassError) as error:
        return _fail(error, 1)
    lines += [f"deleted the schedule {name}" for name in deleted]
    print("\n".join(lines) or "the application declares nothing to store")
    return 0


def _fail(error: Exception, status: int) -> int:
    print(f"windlass-worker: {error}", file=sys.stderr)
    return status
