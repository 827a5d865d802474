"""`run_all` ends at a timeout or failure, cancels its children with the call, and tells its children apart."""

import asyncio
import contextlib
import pickle
import sys
import threading
import uuid

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import ChildFailed, Dead, OutgoingJob, Windlass, WorkflowFailed, current_job
from windlass_queue._client.flows import ServerFlows
from windlass_queue._steps import abandoned, children
from windlass_queue._steps.children_digest import digest_of, digests_agree


class Family:
    def __init__(self, app=None):
        self.app = app = app or Windlass()
        self.effects = []

        @app.job(queue="children")
        def usage() -> str | None:
            return current_job().group

        @app.job(queue="children")
        def paid() -> int:
            current_job().on_cancel(lambda: self.effects.append("undone"))
            current_job().sleep("pause", "2h")
            self.effects.append("paid")
            return 7

        @app.job(queue="children")
        def broken() -> None:
            raise Dead("no paper\n" + "x" * 3_900)

        self.usage, self.paid, self.broken = usage, paid, broken

    def start(self, handler, **options):
        return self.app.job(kind="parent", **options)(handler).enqueue()

    def states(self):
        return sorted(it.state for it in self.app.list_jobs(queue="children"))


@pytest.fixture
def family():
    return Family()


async def cancel(task):
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


@pytest.mark.parametrize(
    "option",
    [
        lambda tenant: {"group": tenant},
        lambda tenant: {"subject": tenant},
        lambda tenant: {"tags": ["report", tenant]},
        lambda tenant: {"needs": [tenant]},
        lambda tenant: {"priority": ord(tenant[0])},
        lambda tenant: {"headers": {"tenant": tenant, "trace": uuid.uuid4().hex}},
    ],
)
def test_replay_refuses_children_that_have_swapped_an_option(runner, family, option):
    orders = [["bolt", "acme"], ["acme", "bolt"]]
    family.start(lambda: current_job().run_all("c", [family.usage.using(**option(it)).job() for it in orders.pop()]))
    with pytest.raises(ValueError, match="same jobs in the same order"):
        runner.run_all(family.app)


def test_options_that_differ_in_each_run_are_not_compared():
    def digest():
        return digest_of(
            [OutgoingJob("a", n, tags=[uuid.uuid4().hex], headers={"t": uuid.uuid4().hex}) for n in (1, 2)], ""
        )

    assert digests_agree(digest(), digest())


def test_payloads_that_differ_only_in_an_array_or_a_late_field_are_told_apart():
    common = {f"field-{n:02}": 0 for n in range(70)}
    for payloads in ([[1, 2], [2, 1]], [common | {"tenant": "acme"}, common | {"tenant": "bolt"}]):
        jobs = [OutgoingJob("a", it) for it in payloads]
        assert not digests_agree(digest_of(jobs, ""), digest_of(jobs[::-1], ""))


def test_largest_digest_fits_the_server():
    def job(n):
        fields = {f"{n}-{it}": str(n) for it in range(100)}
        return OutgoingJob("a", fields, tags=[str(n)], needs=[str(n)], priority=n, headers=fields)

    assert len(digest_of([job(1), job(2)], "")) == 2_047


def test_batch_of_the_last_release_finishes(runner, family, monkeypatch):
    handle = family.start(lambda: current_job().run_all("c", [family.usage.using(group=it).job() for it in "ab"]))

    def released_digest(jobs, parent):
        """It had the pairs for the number and the kinds, which come first, and none for the options."""
        monkeypatch.setattr(children, "digest_of", digest_of)
        return ",".join(digest_of(jobs, parent).split(",")[:2])

    monkeypatch.setattr(children, "digest_of", released_digest)
    runner.run_all(family.app)
    assert handle.result() == ["a", "b"]


def test_none_as_a_group_stays_none_for_hooks_and_other_jobs(runner, family):
    groups = []
    family.app.before_enqueue.append(lambda job: groups.append(job.group))
    alone = family.usage.using(group=None).enqueue()
    handle = family.start(lambda: current_job().run_all("c", [family.usage.using(group=None).job()]), group="acme")
    runner.run_all(family.app)
    assert (alone.result(), handle.result(), groups) == (None, [None], [None, "acme", None])


def test_children_obey_the_limit_of_their_parents_group(windlass_server, family):
    family.app.limit("children", group="*", rate="2/1h", burst=2)
    family.app.apply()
    family.start(lambda: current_job().run_all("c", [family.usage.job()] * 6), group="acme")
    windlass_server.run_all(family.app)
    assert family.states() == ["ready"] * 4 + ["succeeded"] * 2


def test_failure_names_the_child_and_the_command_that_runs_the_children_again(runner, family):
    jobs, caught = [family.paid.job(), family.broken.job()], []

    def parent():
        try:
            return current_job().run_all("c", jobs, on="first_failure")
        except WorkflowFailed as error:
            caught.append(pickle.loads(pickle.dumps(error)))
            raise

    handle = family.start(parent)
    runner.run_all(family.app, raise_errors=False)
    (child,), (error,), status = family.app.list_jobs(kind=family.broken), caught, handle.status()
    assert (type(error), error.cause, error.job_id, error.error[:8]) == (ChildFailed, "dead", child.id, "no paper")
    assert (status.state, family.effects) == ("dead", ["undone"])
    assert f"no paper; to run them all again, run `windlass job reset {handle.id} --wait c`" in status.reason
    jobs[:] = [family.usage.job()]
    handle.reset_wait("c")
    handle.retry()
    runner.run_all(family.app)
    assert handle.result() == [None]


def test_timeout_raises_only_after_all_children_have_stopped(runner, family):
    def parent():
        with pytest.raises(ChildFailed) as raised:
            current_job().run_all("c", [family.broken.job(), family.paid.job()], timeout="1h")
        return raised.value.cause, family.effects, family.states()

    handle = family.start(parent)
    runner.run_all(family.app, raise_errors=False)
    (wait,) = handle.status().waiting_for
    assert (wait.type, wait.name, wait.pending, wait.dead, wait.until is None) == ("children", "c", 1, 1, False)
    runner.advance("61m")
    runner.run_all(family.app)
    assert handle.result() == ["deadline", ["undone"], ["cancelled", "cancelled"]]


@pytest.mark.parametrize("options", [{"on": "failure"}, {"timeout": "soon"}])
def test_invalid_option_makes_the_parent_dead(windlass_fake, family, options):
    family.start(lambda: current_job().run_all("c", [family.usage.job()], **options))
    with pytest.raises(Dead, match="cannot start its jobs"):
        windlass_fake.run_all(family.app)


@pytest.mark.parametrize("winner", ["step", "signal"])
def test_lost_race_has_the_same_winner_in_every_replay(runner, family, winner):
    async def parent():
        job = current_job()
        loser = asyncio.create_task(job.arun_all("c", [family.paid.job()]))
        other = job.astep("cache", asyncio.sleep, 0.2) if winner == "step" else job.await_for("skip")
        done, _ = await asyncio.wait([loser, asyncio.create_task(other)], return_when=asyncio.FIRST_COMPLETED)
        family.effects.append("children" if loser in done else winner)
        await cancel(loser)
        await job.asleep("later", "1d")

    handle = family.start(parent)
    runner.run_all(family.app)
    handle.signal("skip")
    runner.run_all(family.app)
    assert family.states() == ["cancelled"]
    runner.advance("1d")
    runner.run_all(family.app)
    assert (handle.status().state, [it for it in family.effects if it != "undone"]) == ("succeeded", [winner] * 2)


def test_shield_keeps_the_children(runner, family):
    async def parent():
        job = current_job()
        call = asyncio.create_task(job.arun_all("c", [family.paid.job()]))
        shielded = asyncio.shield(call)
        await job.asleep("deadline", "1h")
        await cancel(shielded)
        await job.astep("notify", lambda: None)
        return await call

    handle = family.start(parent)
    for _ in range(3):
        runner.run_all(family.app)
        runner.advance("1h")
    assert handle.result() == [7]


def test_end_of_a_turn_cancels_the_children_that_it_has_left(runner, family):
    async def turn(number):
        job = current_job()
        calls = job.arun_all("c", [family.paid.job()]), job.asleep("deadline", "1h")
        await asyncio.wait(map(asyncio.create_task, calls), return_when=asyncio.FIRST_COMPLETED)

    async def parent():
        await current_job().aloop("rounds", turn, 0)
        await current_job().await_for("approved")

    family.start(parent)
    for _ in range(3):
        runner.run_all(family.app)
        runner.advance("1h")
    assert family.effects == ["undone"]


@pytest.mark.skipif(sys.version_info < (3, 11), reason="TaskGroup needs Python 3.11")
def test_failing_task_group_keeps_the_children_however_long_it_cleans_up(runner, family, monkeypatch):
    monkeypatch.setattr(abandoned, "_DELAY", 0.05)
    errors = [OSError("busy")]

    async def cleaning():
        try:
            await current_job().asleep("long", "90m")
        except asyncio.CancelledError:
            await current_job().astep("clean up", asyncio.sleep, 0.2)
            raise

    async def parent():
        async with asyncio.TaskGroup() as group:
            call = group.create_task(current_job().arun_all("c", [family.paid.job()]))
            group.create_task(cleaning())
            await current_job().asleep("nap", "1h")
            if errors:
                raise errors.pop()
        return call.result()

    handle = family.start(parent)
    runner.run_all(family.app)
    runner.advance("1h")
    runner.run_all(family.app, raise_errors=False)
    handle.retry()
    runner.advance("1h")
    runner.run_all(family.app)
    assert handle.result() == [7]


def test_children_are_cancelled_while_the_handler_works_without_steps(jobs, monkeypatch):
    """The call is cancelled during the request that starts its batch, which the cancellation must not overtake."""
    family, requests, is_starting, start = Family(jobs), [], threading.Event(), ServerFlows.start

    def slow_start(*arguments):
        is_starting.set()
        threading.Event().wait(0.3)
        requests.append(start(*arguments)["id"])
        return {"id": requests[0], "name": ""}

    async def parent():
        call = asyncio.create_task(current_job().arun_all("c", [family.paid.job()]))
        await asyncio.to_thread(is_starting.wait, DEADLINE)
        await cancel(call)
        await asyncio.Event().wait()

    monkeypatch.setattr(abandoned, "_DELAY", 0.01)
    monkeypatch.setattr(ServerFlows, "start", slow_start)
    family.start(parent)
    with running_worker(jobs, stop_timeout=0):
        until(lambda: requests and jobs.workflow_handle(requests[0]).status().state == "cancelled")
