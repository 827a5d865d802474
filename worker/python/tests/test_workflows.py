"""Graphs, chains and batches behave alike with the fake and with a server."""

import asyncio
import dataclasses
import itertools
from datetime import date

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import (
    BatchCounts,
    Dead,
    QueueFull,
    Retry,
    Unique,
    Windlass,
    WindlassError,
    WorkflowFailed,
    current_job,
)


@dataclasses.dataclass
class Parcel:
    day: date


class Shop:
    def __init__(self, jobs=None):
        self.jobs = jobs = jobs or Windlass()
        self.ran, self.broken = [], {"printer"}

        @jobs.job
        def add(a: int, b: int = 1) -> int:
            self.ran.append(a)
            return a + b

        @jobs.job(queue="depot")
        async def pack(day: int) -> Parcel:
            return Parcel(date(2030, 1, day))

        @jobs.job
        def ship(parcel: Parcel, price: int, note: str) -> str:
            return f"{parcel.day.day} {price} {note}"

        @jobs.job
        def use(device: str) -> int:
            if device in self.broken:
                raise Dead(f"the {device} is broken")
            return 10

        @jobs.job
        def echo(value=None):
            return value

        self.add, self.pack, self.ship, self.use, self.echo = add, pack, ship, use, echo


@pytest.fixture
def shop():
    return Shop()


def states(run):
    return {name: node.state for name, node in run.status().nodes.items()}


def test_results_become_typed_arguments(runner, shop):
    flow = shop.jobs.workflow()
    price, parcel = flow.add(shop.add, 4), flow.add(shop.pack.using(needs=["crane"]), day=9)
    flow.add(shop.ship, parcel, price=price, note="fragile")
    doubled = flow.add(shop.add, price, price)
    run = flow.start()
    assert states(run) == {"add": "running", "pack": "running", "ship": "held", "add-2": "held"}
    assert runner.run_all(shop.jobs) == 4
    assert (run.result("ship"), run.result(parcel), run.result(doubled)) == (
        "9 5 fragile",
        Parcel(date(2030, 1, 9)),
        10,
    )
    assert shop.jobs.workflow_handle(run.name).result("pack") == {"day": "2030-01-09"}


def test_chain_passes_results_to_job_types_but_not_to_jobs(runner, shop):
    @shop.jobs.many()
    def square(numbers: list[int]) -> list[int]:
        return [number * number for number in numbers]

    run = shop.jobs.chain(shop.add.job(1), shop.add, shop.add.job(5), square, shop.add).start()
    runner.run_all(shop.jobs)
    assert (run.result(), shop.ran) == (37, [1, 2, 5, 36])


def test_same_name_starts_nothing(runner, shop):
    runs = [shop.jobs.chain(shop.add.job(n), name="once").start() for n in (1, 2)]
    runner.run_all(shop.jobs)
    assert [(run.duplicate, run.result()) for run in runs] == [(False, 2), (True, 2)]


def test_dead_node_is_named_compensated_and_retried(runner, shop):
    flow = shop.jobs.workflow()
    used = flow.add(shop.use, "printer")
    last = flow.add(shop.add, flow.add(shop.add, used))
    undo = flow.add(shop.echo, used.on("death")).named("undo")
    run = flow.start()
    runner.run_all(shop.jobs, raise_errors=False)
    assert run.wait().state == "dead"
    with pytest.raises(WorkflowFailed, match="add-2, because use is dead: .*printer is broken") as failed:
        run.result(last)
    assert (failed.value.node, failed.value.state) == ("use", "dead")
    assert run.result(undo)["id"] == run.job(used).id
    shop.broken.clear()
    assert run.retry() == 1
    assert runner.run_all(shop.jobs) == 3
    assert run.result(last) == 12


def test_failure_is_not_blamed_on_a_node_behind_an_end_edge(runner, shop):
    flow = shop.jobs.workflow()
    optional, needed = (flow.add(shop.use, "printer").named(name) for name in ("optional", "needed"))
    flow.add(shop.echo).after(optional.on("end"), needed)
    run = flow.start()
    runner.run_all(shop.jobs, raise_errors=False)
    with pytest.raises(WorkflowFailed) as failed:
        run.result()
    assert failed.value.node == "needed"


def test_scheduled_workflow_starts_at_each_firing_unless_the_last_one_runs(windlass_server, shop):
    shop.jobs.before_enqueue.append(lambda job: pytest.fail("a schedule runs no hook"))
    flow = shop.jobs.chain(shop.add.using(queue="etl").job(20), shop.add)
    shop.jobs.schedule("etl", flow, every="1h", overlap="skip")
    shop.jobs.apply()
    for duration in ("3h", "1h"):
        windlass_server.advance(duration)
        windlass_server.run_all(shop.jobs)
    assert shop.ran == [20, 21, 20, 21]
    with pytest.raises(RuntimeError, match="part of a schedule"):
        flow.add(shop.echo)
    with pytest.raises(ValueError, match="remove the name 'mine'"):
        shop.jobs.schedule("named", shop.jobs.chain(shop.echo, name="mine"), every="1h")


def test_name_is_free_again_after_the_retention(windlass_server, shop):
    for _ in range(20):
        assert not shop.jobs.chain(shop.echo, name="daily", retention="1h").start().duplicate
        windlass_server.run_all(shop.jobs)
        windlass_server.advance("2h")
        windlass_server.run_all(shop.jobs)
        until(lambda: not windlass_server.request("GET", "/workflows")["workflows"])


def test_node_behind_a_death_edge_is_skipped_after_success(runner, shop):
    flow = shop.jobs.workflow()
    flow.add(shop.echo, flow.add(shop.add, 1).on("death"))
    run = flow.start()
    runner.run_all(shop.jobs)
    assert run.wait().state == "succeeded"
    with pytest.raises(WorkflowFailed, match="echo is skipped"):
        run.result()


@pytest.mark.parametrize(
    ("cause", "node", "message"),
    [("dead", "use", "use.*printer is broken"), ("cancelled", None, "cancelled"), ("deadline", None, "deadline")],
)
def test_failure_node_gets_the_cause_and_ends_the_workflow(runner, shop, cause, node, message):
    @shop.jobs.job
    def undo(cause: str, node: str | None, error: str) -> list[str | None]:
        return [cause, node]

    flow = shop.jobs.workflow(deadline="1h")
    flow.add(shop.add, flow.add(shop.use.using(delay=0 if cause == "dead" else "2h"), "printer"))
    undone = flow.on_failure(undo)
    run = flow.start()
    if cause == "cancelled":
        run.cancel()
    if cause == "deadline":
        runner.advance("1h")
    runner.run_all(shop.jobs, raise_errors=False)
    assert (run.wait().state, run.result(undone)) == ("cancelled", [cause, node])
    assert shop.jobs.count_jobs(state="dead") == 0
    with pytest.raises(WorkflowFailed, match=f"no result of add, because .*{message}"):
        run.result()


def test_failure_node_is_skipped_after_success_and_by_terminate(runner, shop):
    runs = []
    for _ in range(2):
        flow = shop.jobs.chain(shop.add.job(1), deadline="1h")
        flow.on_failure(shop.add, 99)
        runs.append(flow.start())
    runs[1].terminate()
    runner.run_all(shop.jobs)
    runner.advance("2h")
    runner.run_all(shop.jobs)
    assert [run.wait().state for run in runs] == ["succeeded", "cancelled"]
    assert (shop.jobs.workflow_handle(runs[0].name).result(), states(runs[0])["add-2"], shop.ran) == (2, "skipped", [1])


@pytest.mark.parametrize(("on", "expected"), [("success", "cancelled"), ("end", "running"), ("death", "running")])
def test_dead_node_fails_the_workflow_at_once_unless_an_edge_handles_it(runner, shop, on, expected):
    flow = shop.jobs.workflow()
    flow.add(shop.add.using(delay="1h"), 1)
    flow.add(shop.add, 2).after(flow.add(shop.use, "printer"), on=on)
    flow.on_failure(shop.add, 99)
    run = flow.start()
    runner.run_all(shop.jobs, raise_errors=False)
    assert (run.status().state, shop.ran) == (expected, [99 if on == "success" else 2])


def test_handle_does_not_reach_a_later_workflow_with_its_name(runner, shop):
    old = shop.jobs.chain(shop.add.job(1), name="order").start()
    old.cancel()
    by_name = shop.jobs.workflow_handle("order")
    old.delete()
    new = shop.jobs.chain(shop.add.job(2), name="order").start()
    for method in (old.cancel, old.terminate, old.delete, old.retry, old.status):
        with pytest.raises(WindlassError) as refused:
            method()
        assert refused.value.code == "not_found"
    runner.run_all(shop.jobs)
    assert new.result() == by_name.result() == 3


def test_dead_failure_node_is_retried(runner, shop):
    flow = shop.jobs.chain(shop.add.job(1))
    undone = flow.on_failure(shop.use, "printer")
    run = flow.start()
    run.cancel()
    runner.run_all(shop.jobs, raise_errors=False)
    assert run.wait().state == "dead"
    shop.broken.clear()
    assert run.retry() == 1
    runner.run_all(shop.jobs)
    assert (run.wait().state, run.result(undone), shop.ran) == ("cancelled", 10, [])


def test_deadline_cancels_an_open_batch_and_delete_frees_the_name(runner, shop):
    flow = shop.jobs.workflow("import", deadline="1h")
    flow.batch("rows")
    run = flow.start()
    with pytest.raises(WindlassError) as refused:
        run.delete()
    assert refused.value.code == "conflict"
    runner.advance("1h")
    with pytest.raises(WorkflowFailed, match="deadline"):
        run.result()
    run.delete()
    assert not shop.jobs.chain(shop.echo, name="import").start().duplicate


def test_node_gets_a_signal_while_it_is_held_or_running(runner, shop):
    @shop.jobs.job
    def approve() -> list[int]:
        return [current_job().wait_for(name, Parcel).day.day for name in ("early", "late")]

    run = shop.jobs.chain(shop.add.job(1), approve).start()
    assert [run.signal("approve", "early", Parcel(date(2030, 1, day))) for day in (1, 9)] == [True, False]
    runner.run_all(shop.jobs)
    assert asyncio.run(run.asignal("approve", "late", Parcel(date(2030, 1, 2))))
    runner.run_all(shop.jobs)
    assert run.result() == [1, 2]


def test_cancelled_workflow_runs_nothing(runner, shop):
    run = shop.jobs.chain(shop.add.job(1), shop.add).start()
    run.cancel()
    assert runner.run_all(shop.jobs) == 0
    assert states(run) == {"add": "cancelled", "add-2": "cancelled"}
    with pytest.raises(WindlassError) as refused:
        run.retry()
    assert refused.value.code == "conflict"


def test_purged_job_cancels_the_nodes_behind_it(runner, shop):
    run = shop.jobs.chain(shop.add.job(1), shop.add).start()
    shop.jobs.purge("default")
    with pytest.raises(WorkflowFailed, match="because add is cancelled"):
        run.result()


def test_batch_gives_counts_or_results(runner, shop):
    flow = shop.jobs.workflow()
    counted, listed, empty = flow.batch("counted"), flow.batch("listed", results=True), flow.batch("empty")
    report, total = flow.add(shop.echo, counted.on("end")), flow.add(shop.echo, listed)
    run = flow.start()
    assert run.fill(counted, [shop.use.job("printer"), shop.pack.job(1)]) == 2
    for _ in range(2):
        run.add(listed, [shop.add.job(1), shop.add.job(2)])
    assert (run.close(listed), run.fill(empty, [])) == (4, 0)
    runner.run_all(shop.jobs, raise_errors=False)
    assert run.result(report) == {"total": 2, "succeeded": 1, "dead": 1, "cancelled": 0}
    assert run.result(total) == run.result(listed) == [2, 3, 2, 3]
    assert run.result(empty) == BatchCounts(0, 0, 0, 0)


def test_fill_streams_and_continues_after_an_error(runner, shop):
    flow = shop.jobs.workflow()
    batch = flow.batch("all")
    run = flow.start()

    def failing():
        yield from itertools.repeat(shop.add.job(1), 2_100)
        raise OSError

    with pytest.raises(OSError):
        run.fill(batch, failing())
    assert run.status().nodes["all"].counts.total == 2_000
    assert run.fill(batch, itertools.repeat(shop.add.job(1), 2_500)) == 2_500


def test_member_adds_to_its_batch_once_across_attempts_and_steps(runner, shop):
    failures = [Retry(after=0)]

    @shop.jobs.job
    def crawl() -> None:
        job = current_job()
        job.add_to_batch([shop.add.job(1)])
        job.step("first", job.add_to_batch, [shop.add.job(2)])
        job.sleep("pause", 1)
        job.step("second", job.add_to_batch, [shop.add.job(2)])
        job.add_to_batch([shop.add.job(3)])
        if failures:
            raise failures.pop()

    flow = shop.jobs.workflow()
    batch = flow.batch("pages")
    run = flow.start()
    run.fill(batch, [crawl.job()])
    runner.run_all(shop.jobs)
    runner.advance(1)
    runner.run_all(shop.jobs, raise_errors=False)
    run.retry()  # The fake does not retry by itself.
    runner.run_all(shop.jobs)
    assert (run.result(batch), sorted(shop.ran)) == (BatchCounts(5, 5, 0, 0), [1, 2, 2, 3])


def test_hooks_see_every_job_of_a_workflow(runner):
    outcomes = []
    jobs = Windlass(
        before_enqueue=lambda job: job.headers.update(tenant="acme"), after_enqueue=lambda _, it: outcomes.append(it)
    )

    @jobs.job
    def whose() -> str:
        return current_job().headers["tenant"]

    flow = jobs.workflow()
    batch = flow.batch("all", results=True)
    flow.add(whose).after(batch)
    run = flow.start()
    run.fill(batch, [whose.job()])
    runner.run_all(jobs)
    assert (run.result(), run.result(batch), outcomes) == ("acme", ["acme"], [run, run])


def test_waiting_without_run_all_says_so(runner, shop):
    with pytest.raises(TimeoutError, match="call run_all"):
        shop.jobs.chain(shop.add.job(1)).start().result(timeout=0.05)


def test_cycle_is_refused(runner, shop):
    flow = shop.jobs.workflow()
    first = flow.add(shop.add, 1)
    first.after(flow.add(shop.echo, first))
    with pytest.raises(WindlassError, match="echo"):
        flow.start()


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda shop, flow, node: flow.add(shop.echo, {"parts": [node]}), r"value.parts.0: <node add> has no result"),
        (lambda shop, flow, node: flow.add(shop.ship, Parcel(node), 1, ""), "parcel.day: <node add>"),
        (lambda shop, flow, node: shop.add.job(node), "whole argument of flow.add"),
        (lambda shop, flow, node: shop.jobs.workflow().add(shop.add, node), "another workflow"),
        (lambda shop, flow, node: flow.add(shop.add, node, "x"), "b: Input should be a valid integer"),
        (lambda shop, flow, node: flow.add(shop.add(1)), "without calling it"),
        (lambda shop, flow, node: flow.add(shop.echo).named("add"), "already has a node named 'add'"),
        (lambda shop, flow, node: flow.batch("a/b"), "slash"),
        (lambda shop, flow, node: flow.batch("all").after(node), "cannot wait"),
        (lambda shop, flow, node: node.after([node]), "unpack a list"),
        (lambda shop, flow, node: flow.on_failure(shop.add, node), "may not have run"),
        (lambda shop, flow, node: flow.on_failure(shop.echo).after(node), "cannot wait"),
        (lambda shop, flow, node: node.after(flow.on_failure(shop.echo)), "no node can wait"),
        (lambda shop, flow, node: [flow.on_failure(shop.echo) for _ in range(2)], "already has <node echo>"),
        (lambda shop, flow, node: shop.jobs.workflow(deadline=0), "longer than zero"),
        (lambda shop, flow, node: node.on("failure"), "on must be"),
        (lambda shop, flow, node: bool(node), "cannot be a condition"),
        (lambda shop, flow, node: node.total, "read 'total' in the handler"),
        (lambda shop, flow, node: flow.add(shop.add.using(unique=Unique()), 1), r"using\(unique=None\)"),
        (lambda shop, flow, node: (flow.start(), flow.add(shop.echo)), "graph is fixed"),
        (lambda shop, flow, node: flow.start().result(60), "timeout="),
        (lambda shop, flow, node: shop.jobs.workflow().start(), "no nodes"),
    ],
)
def test_mistakes_are_explained(windlass_fake, shop, mistake, message):
    flow = shop.jobs.workflow()
    with pytest.raises((TypeError, ValueError, AttributeError, RuntimeError), match=message):
        mistake(shop, flow, flow.add(shop.add, 1))


def test_async_methods_work_with_a_worker(jobs):
    shop = Shop(jobs)

    async def numbers():
        for number in range(3):
            yield shop.add.job(number)

    async def main():
        flow = jobs.workflow()
        batch = flow.batch("all", results=True)
        flow.add(shop.echo, batch)
        run = await flow.astart()
        with pytest.raises(TimeoutError, match="all is running"):
            await run.await_(timeout=0)
        async with jobs.worker():
            await run.afill(batch, numbers())
            return await run.aresult(timeout=DEADLINE)

    assert asyncio.run(main()) == [1, 2, 3]


def test_fill_continues_when_a_full_queue_has_room_again(jobs):
    shop = Shop(jobs)
    jobs.limit_length("default", max_length=6)
    jobs.apply()
    flow = jobs.workflow()
    batch = flow.batch("all")
    run = flow.start()
    with pytest.raises(QueueFull):
        run.fill(batch, map(shop.add.job, range(10)))
    with running_worker(jobs):
        until(lambda: len(shop.ran) == 5)
        run.fill(batch, map(shop.add.job, range(10)))
        run.wait(DEADLINE)
    assert sorted(shop.ran) == list(range(10))
