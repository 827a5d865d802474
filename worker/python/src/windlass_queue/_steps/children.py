"""Runs `run_all`, which starts jobs as a batch and waits for their results."""

import hashlib
import re
import shlex
from typing import Any

from .._core import check_flag, offload
from .._errors import WindlassError, WorkflowFailed, ignoring
from .._transport import persist, with_optional
from .._values import NAME_BYTES_MAX, check_name
from .._workflows import Addition, Jobs, WorkflowHandle, check_member
from .children_digest import digest_of, digests_agree
from .engine import Steps
from .table import Key

#: The name of the batch.
_NODE = "jobs"
_ADVICE = "it must get the same jobs in the same order in every run, so compute the list in a step"
#: The server's errors for a batch that has ended as it should, but whose results do not fit into a signal.
_UNUSABLE_RESULTS = re.compile(r"the result of \S+ cannot be passed on|the results of the earlier jobs exceed")


class Children:
    """One call of `run_all`."""

    def __init__(self, steps: Steps, name: str, jobs: Jobs, on: str, results: bool) -> None:
        check_name(name)
        if on not in ("success", "end"):
            raise ValueError(f'on must be "success" or "end", not {on!r}')
        check_flag("results", results)
        self._steps, self._name, self._on, self._wants_results = steps, name, on, results
        self._jobs = [check_member(job) for job in jobs]
        # The server names the children after the wait, so each turn of a loop needs another name.
        self._key = Key("waits", _fitting(name + steps.scope().turns))
        self._digest = digest_of(self._jobs)

    async def run(self) -> list[Any] | None:
        steps = self._steps
        with steps.claim(self._key):
            # It counts as a running step, so that concurrent calls all start their jobs before one suspends the job.
            with await steps.aturn():
                await steps.aload()
                if self._must_start():
                    if not self._jobs:
                        return [] if self._wants_results else None
                    addition = await offload(self._start)
                    with ignoring("conflict"):  # The batch has ended, which the wait reports.
                        await addition.asend(self._jobs)
                        await offload(self._close, addition)
            answer = await steps.wait(self._key.name, None)
        return self._results(answer["value"])

    def _must_start(self) -> bool:
        """A job waits only after it has closed the batch, so a stored wait shows that nothing is left to add.

        The exception is a wait that a cancellation has interrupted, because its jobs must start again.
        """
        self._steps.check_count(self._key)
        wait = self._steps.table.get(self._key)
        return wait is None or (wait["state"] == "suspended" and self._steps.is_compensating())

    def _start(self) -> Addition:
        steps = self._steps
        steps.check_not_cancelled(self._name)
        try:
            started = with_optional({"digest": self._digest}, self._send_start)
        except WindlassError as error:
            steps.stop_after(error, self._name)
        handle = WorkflowHandle(steps.app, steps.flows, started["name"], _id=started["id"])
        return Addition(steps.app, steps.flows, started["id"], _NODE, None, handle, steps.job)

    def _send_start(self, digest: dict[str, str]) -> dict[str, Any]:
        job = self._steps.job
        parent = {"job": job.id, "lease": job.lease, "step": self._key.name, "node": _NODE, "on": self._on}
        body = {"parent": parent | digest, "nodes": {_NODE: {"batch": {"results": self._wants_results}}}}
        return persist(job, lambda: self._steps.flows.start(body, {}))

    def _close(self, addition: Addition) -> None:
        persist(self._steps.job, lambda: self._steps.flows.close(addition.workflow, _NODE))

    def _results(self, value: Any) -> list[Any] | None:
        name, signal = self._name, value if isinstance(value, dict) else {}
        if "error" in signal:
            if not _UNUSABLE_RESULTS.match(str(error := signal["error"])):
                raise self._without_results(error)
            if self._wants_results:
                raise self._without_results(error, "if the handler needs no results, pass results=False; ")
            # A deployment has added the option after the batch had started.
            return None
        results: Any = signal.get("result")
        # A batch that keeps no results sends the numbers of its jobs instead.
        count = len(results) if isinstance(results, list) else None
        if isinstance(results, dict) and "total" in results:
            if self._wants_results:
                raise self._without_results("they were started with results=False")
            count = results["total"]
        if count != len(self._jobs):
            raise ValueError(
                f"the stored results of run_all({name!r}) do not fit its {len(self._jobs)} jobs; {_ADVICE}"
            )
        if not digests_agree(signal.get("digest"), self._digest):
            other_cause = "if a deployment has changed the values that the children get, restore them for this job"
            raise ValueError(f"run_all({name!r}) was started with other jobs; {_ADVICE}; {other_cause}")
        if not self._wants_results:
            return None
        return [
            None if result is None and self._on == "end" else job.decode_result(result)
            for job, result in zip(self._jobs, results, strict=True)
        ]

    def _without_results(self, error: str, advice: str = "") -> WorkflowFailed:
        reset = f"windlass job reset {self._steps.job.id} --wait {shlex.quote(self._key.name)}"
        detail = f"the jobs of {self._name!r} have no results: {error}; {advice}to run them all again, run `{reset}`"
        return WorkflowFailed(detail, "cancelled", error)


def _fitting(name: str) -> str:
    if len(data := name.encode()) <= NAME_BYTES_MAX:
        return name
    end = f"@{hashlib.sha256(data).hexdigest()[:32]}"
    return data[: NAME_BYTES_MAX - len(end)].decode(errors="ignore") + end
