"""Each job of a batch is added once, and a changed list of children is detected."""

import dataclasses

import pytest

import windlass_queue._workflows.members as _members
from windlass_queue import StepFailed, Windlass, WindlassError, WorkflowFailed, current_job
from windlass_queue._client.flows import ServerFlows
from windlass_queue._core.options import OutgoingJob
from windlass_queue._steps.children_digest import digest_of, digests_agree
from windlass_queue.testing._fake_flows import FakeFlows


@dataclasses.dataclass
class Labels:
    names: frozenset[str]


class Rows:
    def __init__(self, jobs=None):
        self.jobs = jobs = jobs or Windlass()
        self.ran, self.list = [], []

        @jobs.job(queue="rows")
        def row(value):
            self.ran.append(value)
            return value

        @jobs.job
        def parent():
            return current_job().run_all("rows", map(row.job, self.list))

        self.row, self.parent = row, parent


@pytest.fixture
def rows():
    return Rows()


@pytest.fixture
def limit(monkeypatch):
    """Refuses requests with more than `jobs` jobs as too large, and fails after `requests` accepted ones."""
    limit = {"jobs": 1000, "requests": 1000}

    def limited(add):
        def limited_add(flows, name, node, members, *rest):
            if len(members) > limit["jobs"]:
                raise WindlassError("too large", "too_large", 413)
            if limit["requests"] == 0:
                raise OSError("interrupted")
            add(flows, name, node, members, *rest)
            limit["requests"] -= 1

        return limited_add

    for flows in ServerFlows, FakeFlows:
        monkeypatch.setattr(flows, "add", limited(flows.add))
    return limit


def open_batch(rows):
    flow = rows.jobs.workflow()
    flow.batch("all")
    return flow.start()


@pytest.mark.parametrize(("first", "second"), [(4, 1000), (4, 3), (3, 8)])
def test_children_run_once_however_the_requests_are_split(runner, rows, limit, first, second):
    rows.list = list(range(16))
    handle = rows.parent.enqueue()
    limit.update(jobs=first, requests=3)
    with pytest.raises(OSError, match="interrupted"):
        runner.run_all(rows.jobs)
    limit.update(jobs=second, requests=1000)
    handle.retry()
    runner.run_all(rows.jobs)
    assert handle.result() == sorted(rows.ran) == rows.list


@pytest.mark.parametrize(("first", "second"), [(4, 1000), (4, 3), (1000, 4)])
def test_fill_adds_nothing_twice_however_the_requests_are_split(runner, rows, limit, first, second):
    def failing():
        yield from map(rows.row.job, range(16))
        raise OSError

    run = open_batch(rows)
    limit.update(jobs=first, requests=3)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_members, "BATCH_JOBS_MAX", 16)
        with pytest.raises(OSError):
            run.fill("all", failing())
    limit.update(jobs=second, requests=1000)
    assert run.fill("all", map(rows.row.job, range(16))) == 16


def test_fill_ignores_the_order_of_keys(runner, rows):
    run = open_batch(rows)
    values = {"b": 1, "a": 2}, {"a": 2, "b": 1}, {"b": 1, "a": 2}
    assert [run.fill("all", [rows.row.job(value)]) for value in values] == [1, 1, 1]


def test_equal_jobs_of_one_call_are_all_added(runner, rows, monkeypatch):
    monkeypatch.setattr(_members, "BATCH_JOBS_MAX", 1)
    values = {"b": 1, "a": 2}, {"a": 2, "b": 1}, {"b": 1, "a": 2}
    assert open_batch(rows).fill("all", map(rows.row.job, values)) == 3


def test_stored_job_recognises_its_additions_from_a_version_that_did_not_sort_keys(runner, rows, monkeypatch):
    def crawl():
        current_job().add_to_batch([rows.row.job({"b": 1, "a": 2})])
        current_job().sleep("pause", 1)

    run = open_batch(rows)
    run.fill("all", [rows.jobs.job(kind="crawl")(crawl).job()])
    with monkeypatch.context() as patch:
        patch.setattr(_members, "sorted_json", _members.encode_json)
        runner.run_all(rows.jobs)
    runner.advance(1)
    runner.run_all(rows.jobs)
    assert (run.wait().state, len(rows.ran)) == ("succeeded", 1)


def test_each_turn_and_no_further_try_adds_to_the_batch(runner, rows):
    def add_and_fail():
        current_job().add_to_batch([rows.row.job(1)])
        raise OSError

    def turn(number):
        with pytest.raises(StepFailed):
            current_job().try_step("add", add_and_fail, attempts=2, backoff=0)
        current_job().sleep("pause", 1)
        return None if number else 1

    run = open_batch(rows)
    run.fill("all", [rows.jobs.job(kind="crawl")(lambda: current_job().loop("pages", turn, 0)).job()])
    for _ in range(3):
        runner.run_all(rows.jobs)
        runner.advance(1)
    assert (run.wait().state, rows.ran) == ("succeeded", [1, 1])


@pytest.mark.parametrize("changed", [[3, 1, 2], [1, 2, 4], [1, 2], []])
def test_changed_children_fail_the_attempt(runner, rows, changed):
    rows.list = [1, 2, 3]
    rows.jobs.before_enqueue.append(lambda job: job.queue == "rows" and setattr(rows, "list", changed))
    rows.parent.enqueue()
    with pytest.raises(ValueError, match="same jobs in the same order"):
        runner.run_all(rows.jobs)


def test_changed_children_are_not_added_to_a_batch_that_is_half_filled(runner, rows, limit):
    rows.list = [1, 2, 3, 4]
    handle = rows.parent.enqueue()
    limit.update(jobs=2, requests=1)
    with pytest.raises(OSError, match="interrupted"):
        runner.run_all(rows.jobs)
    rows.list.reverse()
    limit.update(requests=1000)
    handle.retry()
    with pytest.raises(WindlassError, match="other children"):
        runner.run_all(rows.jobs)
    runner.run_all(rows.jobs)
    assert sorted(rows.ran) == [1, 2]


@pytest.mark.parametrize("is_half_filled", [False, True])
def test_children_may_get_another_name_queue_and_parameter(runner, limit, is_half_filled):
    app, versions = Windlass(), []

    @app.job(queue="payments", aliases=["pay"])
    def transfer(amount: int, currency: str = "EUR") -> int:
        return amount

    @app.job
    def loan():
        make = transfer.job if versions else lambda amount: OutgoingJob("pay", {"amount": amount}, queue="old")
        versions.append(1)
        return current_job().run_all("payout", map(make, [1, 2, 3, 4]))

    handle = loan.enqueue()
    if is_half_filled:
        limit.update(jobs=2, requests=1)
        with pytest.raises(OSError, match="interrupted"):
            runner.run_all(app)
        limit.update(requests=1000)
        handle.retry()
    runner.run_all(app)
    assert handle.result() == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("first", "second", "agree"),
    [
        ([("a", {"x": [1, 2]})], [("b", {"x": [2, 1], "y": 0})], True),
        ([("a", {"x": [{"y": 1}]})], [("a", {"x": [{"y": "1"}]})], False),
        ([("a", None), ("b", None)], [("b", None), ("a", None)], False),
        ([("a", {})], [("b", {}), ("b", {})], False),
        ([("a", {"x": 1}), ("a", {})], [("a", {}), ("a", {"x": 1})], False),
        ([("a", {"x": 1}), ("b", {})], [("a", {"x": 1}), ("b", {"x": 2})], True),
        ([("a", {"args": [1, 2], "kwargs": {}})], [("a", {"args": [2, 1], "kwargs": {}})], False),
        ([("a", {"args": [1], "kwargs": {}})], [("a", {"args": [1, 2], "kwargs": {}})], True),
    ],
)
def test_digests_compare_only_their_common_parts(first, second, agree):
    first, second = (digest_of([OutgoingJob(*job) for job in jobs], "") for jobs in (first, second))
    assert digests_agree(first, second) == agree


def test_digest_is_bounded_and_agrees_with_a_stored_one_without_pairs():
    digest = digest_of([OutgoingJob("a", {f"field-{n}": n for n in range(500)})], "")
    assert (len(digest), digests_agree("0" * 64, digest), digests_agree(None, digest)) == (1_039, True, True)


def test_order_of_keys_is_no_change_of_the_children(runner, rows):
    rows.list = [{"a": 1, "b": 2}]
    rows.jobs.before_enqueue.append(lambda job: job.queue == "rows" and setattr(rows, "list", [{"b": 2, "a": 1}]))
    handle = rows.parent.enqueue()
    runner.run_all(rows.jobs)
    assert handle.result() == rows.list


def test_sets_in_a_payload_have_the_same_order_in_every_process():
    @Windlass().job
    def label(names: set[str], nested: dict[str, list[Labels]]) -> None: ...

    names = [f"name-{n:02}" for n in range(20)]
    payload = label.job(set(names), {"a": [Labels(frozenset(names))]}).payload
    assert payload == {"names": names, "nested": {"a": [{"names": names}]}}


def define_parent_of_unusable_results(app, options, is_async=False):
    """The results are too large for the parent together. `options` may change between runs."""
    ran = []

    @app.job
    def render(size: int) -> str:
        ran.append(size)
        return "x" * size

    def parent():
        return current_job().run_all("pages", [render.job(1_000_000)] * 5, **options) is None

    async def async_parent():
        return await current_job().arun_all("pages", [render.job(1_000_000)] * 5, **options) is None

    return app.job(kind="parent")(async_parent if is_async else parent), ran


@pytest.mark.parametrize(("is_async", "on"), [(False, "success"), (True, "end")])
def test_unusable_result_does_not_fail_a_parent_that_needs_no_results(runner, is_async, on):
    app = Windlass()
    parent, ran = define_parent_of_unusable_results(app, {"results": False, "on": on}, is_async)
    handle = parent.enqueue()
    runner.run_all(app)
    assert (handle.result(), len(ran)) == (True, 5)


def test_parent_that_failed_on_a_result_continues_without_results(runner):
    app, options = Windlass(), {}
    parent, ran = define_parent_of_unusable_results(app, options)
    handle = parent.enqueue()
    with pytest.raises(WorkflowFailed, match="pass results=False"):
        runner.run_all(app)
    options["results"] = False
    handle.retry()
    runner.run_all(app)
    assert (handle.result(), len(ran)) == (True, 5)


@pytest.mark.parametrize(
    ("values", "results", "message"),
    [([1, 3], False, "other jobs"), ([1], False, "do not fit"), ([1, 2], True, "started with results=False")],
)
def test_changes_are_detected_in_a_batch_without_results(runner, rows, values, results, message):
    runs = [(values, results), ([1, 2], False)]

    @rows.jobs.job
    def changing():
        values, results = runs.pop()
        current_job().run_all("rows", map(rows.row.job, values), results=results)

    changing.enqueue()
    with pytest.raises((ValueError, WorkflowFailed), match=message):
        runner.run_all(rows.jobs)


def test_cancelled_child_fails_a_parent_that_needs_no_results(runner, rows):
    @rows.jobs.job
    def waiting():
        current_job().run_all("rows", [rows.row.using(delay="1h").job(1)], results=False)

    waiting.enqueue()
    runner.run_all(rows.jobs)
    [child] = rows.jobs.list_jobs(queue="rows")
    rows.row.handle(child.id).cancel()
    with pytest.raises(WorkflowFailed, match="cancelled"):
        runner.run_all(rows.jobs)
