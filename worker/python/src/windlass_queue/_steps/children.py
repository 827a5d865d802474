"""Runs `run_all`, which starts jobs as a batch and waits for their results."""

import re
from functools import partial
from typing import Any

from .._core import DELAY_MS_MAX, check_flag, offload, without_none
from .._errors import ChildFailed, Dead, WorkflowFailed, ignoring
from .._quantities import Duration, milliseconds
from .._transport import persist
from .._values import fitting_name
from .._workflows import Addition, Jobs, WorkflowHandle, check_member
from .children_digest import digest_of, digests_agree
from .engine import Steps
from .table import Key

#: The name of the batch.
_NODE = "jobs"
_ADVICE = "it must get the same jobs in the same order in every run, so compute the list in a step"
#: Matches the server's errors for a batch that has finished, but whose results do not fit into a signal.
_UNUSABLE_RESULTS = re.compile(r"the result of \S+ cannot be passed on|the results of the earlier jobs exceed")
#: The length up to which a child's error is part of a message. The advice behind it must not be cut off.
_ERROR_CHARACTERS_MAX = 1_000


async def run_all(
    steps: Steps, name: str, members: Jobs, on: str, results: bool, timeout: Duration | None
) -> list[Any] | None:
    name = steps.own_name(name)
    job, flows, jobs = steps.job, steps.flows, list(members)
    try:
        if on not in ("success", "first_failure", "end"):
            raise ValueError(f'on must be "success", "first_failure" or "end", not {on!r}')
        # A timeout that is computed from a deadline may be negative, above all in a later run.
        deadline_ms = (
            None if timeout is None else min(max(milliseconds(timeout, "timeout", clamp=True), 1), DELAY_MS_MAX)
        )
        check_flag("results", results)
        for child in jobs:
            check_member(child)
    except (TypeError, ValueError) as error:
        raise InvalidChildren(f"run_all({name!r}) cannot start its jobs: {error}") from None
    # The server names the children after the wait, so each turn of a loop needs another name.
    key, digest = Key("waits", fitting_name(name + steps.scope().turns)), digest_of(jobs, job.id)

    def start() -> dict[str, Any]:
        parent = {"job": job.id, "lease": job.lease, "step": key.name, "node": _NODE, "on": on, "digest": digest}
        body = {"parent": parent, "nodes": {_NODE: {"batch": {"results": results}}}, "deadline_ms": deadline_ms}
        return flows.start(without_none(body), {})

    with steps.claim(key), steps.abandoned.watching(key) as call:
        with await steps.run.working():
            await steps.reach(key)
            # The wait is stored only after the batch was closed, so a stored wait means that all jobs were
            # added. The exception is a wait that a cancellation has interrupted: a compensation must start
            # its jobs again.
            if not (wait := steps.table.get(key)) or (wait["state"] == "suspended" and steps.is_compensating()):
                if not jobs:
                    return [] if results else None
                await steps.waits.wait_for_replay(key)
                await steps.begin(key)
                batch = await offload(call.start, partial(steps.request, name, start))
                handle = WorkflowHandle(steps.app, flows, batch["name"], _id=batch["id"])
                with ignoring("conflict"):  # The batch has ended, which the wait reports.
                    await Addition(steps.app, flows, batch["id"], _NODE, None, handle, job).asend(jobs)
                    await offload(persist, job, lambda: flows.close(batch["id"], _NODE))
        signal = (await steps.wait(key))["value"]
    values = _read(
        signal if isinstance(signal, dict) else {}, name, len(jobs), digest, results, steps.reset_command(key)
    )
    if not results:
        return None
    return [
        None if it is None and on == "end" else child.decode_result(it) for child, it in zip(jobs, values, strict=True)
    ]


class InvalidChildren(Dead, TypeError, ValueError):
    """`run_all` has got an argument that no further attempt would accept."""


def _read(signal: dict[str, Any], name: str, total: int, digest: str, wants_results: bool, reset: str) -> Any:
    """Returns the plain results in the signal of a batch, and checks that they belong to this call's jobs."""

    def failed(error: str, advice: str = "") -> WorkflowFailed:
        detail = f"the jobs of {name!r} have no results: {error}; {advice}to run them all again, run {reset}"
        return WorkflowFailed(detail, "cancelled", error)

    if "cause" in signal:
        cause, child, error = signal["cause"], signal["job"], signal["error"]
        text = (f"job {child} is {cause}: " if child else "") + error.partition("\n")[0][:_ERROR_CHARACTERS_MAX]
        detail = f"the jobs of {name!r} have no results: {text}; to run them all again, run {reset} and retry"
        raise ChildFailed(detail, cause, child, error)
    if "error" in signal:
        if not _UNUSABLE_RESULTS.match(str(error := signal["error"])):
            raise failed(error)
        if wants_results:
            raise failed(error, "if the handler needs no results, pass results=False; ")
        # The batch was started before a deployment added `results=False`, and its results are no longer
        # needed.
        return None
    results = signal.get("result")
    # A batch that keeps no results sends counts of its jobs instead.
    count = len(results) if isinstance(results, list) else None
    if isinstance(results, dict) and "total" in results:
        if wants_results:
            raise failed("they were started with results=False")
        count = results["total"]
    if count != total:
        raise ValueError(f"the stored results of run_all({name!r}) do not fit its {total} jobs; {_ADVICE}")
    if not digests_agree(signal.get("digest"), digest):
        other_cause = "if a deployment has changed the values that the children get, restore them for this job"
        raise ValueError(f"run_all({name!r}) was started with other jobs; {_ADVICE}; {other_cause}")
    return results
