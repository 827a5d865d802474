"""A failure hook gets its job's arguments, and is declared wherever the job can end."""

import dataclasses
from datetime import date

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Dead, EndedJob, OutgoingJob, Windlass, current_job


@dataclasses.dataclass
class Item:
    number: int


def define_order(app, **options):
    @app.job(queue="orders", **options)
    def order(number: int, due: date, note: str = "none") -> None:
        raise Dead("out of stock")

    return order


def test_hook_gets_the_arguments_and_the_end_of_its_job(runner):
    app, seen = Windlass(), []
    order = define_order(app)

    @order.on_failure
    async def release(number: int, due: date) -> None:
        job = current_job()
        seen.append((number, due, job.ended, job.group, job.subject, job.tags, job.headers["tenant"]))
        assert not {"windlass-ended", "windlass-hook"} & job.headers.keys()

    options = {"group": "acme", "subject": "user/1", "tags": ["a"], "headers": {"tenant": "t"}}
    handle = order.using(**options).enqueue(7, date(2030, 1, 2))
    runner.run_all(app, raise_errors=False)
    status = handle.status()
    ended = EndedJob(handle.id, "order", "dead", status.reason, "acme")
    assert seen == [(7, date(2030, 1, 2), ended, None, "user/1", ["a"], "t")]
    hook = order.handle(status.hook).status()
    assert (hook.state, hook.ended, hook.hook, status.ended) == ("succeeded", ended, None, None)


def test_hook_runs_if_only_other_arguments_are_invalid(runner):
    app, seen = Windlass(), []

    @define_order(app, max_attempts=1, aliases=["purchase"]).on_failure
    def release(number: int, note: str) -> None:
        seen.append((number, note, current_job().kind))

    payload = {"number": 7, "due": "never", "unknown": 1}
    app.enqueue_many([OutgoingJob("purchase", payload, queue="elsewhere", max_attempts=1)])
    runner.run_all(app, raise_errors=False)
    assert seen == [(7, "none", "purchase.failed")]


@pytest.mark.parametrize("payload", [{"number": "seven"}, ["no object"]])
def test_only_a_hook_without_parameters_runs_for_any_payload(runner, payload):
    app, seen = Windlass(), []
    define_order(app, kind="plain").on_failure(lambda: seen.append(current_job().payload))

    @define_order(app, kind="typed").on_failure
    def release(number: int) -> None: ...

    for handle in app.enqueue_many(OutgoingJob(kind, payload, queue="orders") for kind in ("plain", "typed")):
        handle.cancel()
    with pytest.raises(TypeError, match=r"invalid arguments of release.*current_job\(\).payload"):
        runner.run_all(app)
    assert seen == [payload]


def test_hook_of_a_handler_for_many_jobs_gets_one_item(runner):
    app, seen = Windlass(), []

    @app.many()
    def index(items: list[Item]) -> list[Exception | None]:
        return [Dead("odd") if it.number % 2 else None for it in items]

    @index.on_failure
    def report(item: Item) -> None:
        seen.append(item)

    app.enqueue_many(index.job(Item(number)) for number in (1, 2))
    runner.run_all(app, raise_errors=False)
    assert seen == [Item(1)]


def test_wrong_hooks_are_refused_at_their_declaration():
    order = define_order(Windlass())
    with pytest.raises(TypeError, match="'numbr', but order has these: number, due, note"):
        order.on_failure(lambda numbr: None)
    order.on_failure(lambda: None)
    with pytest.raises(ValueError, match="already has a failure hook"):
        order.on_failure(lambda: None)


def hooks_in(server, queue):
    return server.request("GET", f"/queues/{queue}/settings")["on_failure"]


def test_worker_declares_its_hooks_in_every_queue_that_it_serves(server, jobs):
    order, seen = define_order(jobs), []
    order.on_failure(lambda number: seen.append((number, current_job().queue)))
    order.using(queue="urgent").enqueue(1, date.min)
    with running_worker(jobs, queues=["urgent"]):
        assert until(lambda: seen) == [(1, "urgent")]
    assert hooks_in(server, "urgent") == hooks_in(server, "orders") == {"order": "order.failed"}


def test_worker_needs_no_operators_token_for_its_hooks(start_server):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": "a" * 32})
    token = server.request("POST", "/tokens", {"name": "worker", "role": "worker"})["secret"]
    app = Windlass(server.url, token=token, timeout=DEADLINE)
    define_order(app).on_failure(lambda: None)
    with running_worker(app):
        assert hooks_in(server, "orders") == {"order": "order.failed"}


def test_apply_declares_the_hooks(server, jobs):
    define_order(jobs).on_failure(lambda: None)
    assert jobs.apply() == ["the failure hook of the kind order in orders"]
    assert hooks_in(server, "orders") == {"order": "order.failed"}
