"""The backend for `django.tasks`."""

import asyncio
import json
import multiprocessing
import pickle
import sys
import uuid
from datetime import timedelta
from decimal import Decimal

import pytest
from django.contrib.auth.models import Group
from django.core import checks
from django.db import connection, transaction
from django.tasks import default_task_backend, signals, task
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.utils import timezone
from shop import django_tasks as tasks
from shop import transactions
from shop.jobs import jobs
from shop.tasks import database_process, echo
from support import DEADLINE, running_worker, until

from windlass_queue import JobFailed, OutgoingJob, ResultGone, Windlass, WindlassError
from windlass_queue.django import handle as handle_of
from windlass_queue.django import job as job_of
from windlass_queue.django._tasks import handler_for

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "other"])


@pytest.fixture(params=["windlass_fake", "windlass_server"])
def either(request):
    return request.getfixturevalue(request.param)


def finished(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def test_handle_follows_and_cancels_a_task(either):
    done, cancelled = (handle_of(tasks.export, tasks.export.using(queue_name="mail").enqueue().id) for _ in range(2))
    cancelled.cancel()
    either.run_all()
    line, progress, row, end = done.follow()
    assert (line.text.split()[-1], progress.percent, row.value, end.state) == ("exporting", 40, "row", "succeeded")
    assert [event.state for event in cancelled.follow()] == ["cancelled"]


def test_failure_hook_gets_the_arguments_of_its_task(either):
    tasks.released.clear()
    handle_of(tasks.reserve, tasks.reserve.enqueue(1, note="a").id).cancel()
    tasks.reserve.using(queue_name="mail").enqueue(2, note="b")
    either.run_all(raise_errors=False)
    assert sorted(tasks.released) == [(1, "a", "cancelled"), (2, "b", "dead")]


def test_task_is_not_sent_after_a_rollback(outbox, worker):
    with transaction.atomic():
        rolled_back = tasks.add.enqueue(1)
        transaction.set_rollback(True)
    with transaction.atomic():
        committed = tasks.add.enqueue("nul ", b="\u0000")
    assert finished(committed).return_value == "nul \u0000"
    with pytest.raises(TaskResultDoesNotExist):
        rolled_back.refresh()


def test_keys_that_json_would_merge_are_refused(windlass_fake):
    for make in (tasks.add.enqueue, lambda value: job_of(tasks.add, value)):
        with pytest.raises(TypeError, match="the key 1 would be lost"):
            make([{1: "a", "1": "b"}])
    result = tasks.return_colliding_keys.enqueue()
    windlass_fake.run_all()
    with pytest.raises(ResultGone, match="the key None would be lost"):
        _ = finished(result).return_value


def test_jobs_are_counted_by_their_task(either):
    tasks.add.enqueue({1: "a"})
    tasks.parse.enqueue("1")
    assert jobs.count_jobs(kind=tasks.add) == 1


def test_row_in_the_outbox_is_a_ready_task(set_options):
    set_options(outbox="default")
    with transaction.atomic():
        result = tasks.add.get_result(tasks.add.enqueue(1, b=2).id)
        transaction.set_rollback(True)
    assert (result.status, result.args, result.kwargs) == ("READY", [1], {"b": 2})


def test_unsent_task_is_ready(monkeypatch):
    monkeypatch.setattr("windlass_queue.django._commit.DeferredBatch.send", lambda _: None)
    with transaction.atomic():
        id = tasks.add.enqueue(1, b=2).id
    result = tasks.add.get_result(id)
    assert (result.status, result.args, result.kwargs) == ("READY", [1], {"b": 2})
    with pytest.raises(TimeoutError, match="windlass_unsent"):
        handle_of(tasks.add, id).result(0)


def test_handle_waits_while_its_row_is_in_the_outbox(set_options, server, monkeypatch):
    monkeypatch.setattr("windlass_queue._client.handle.KEEP_ALIVE", 0.01)
    set_options(outbox="default")
    server.kill()
    with transaction.atomic():
        handle = handle_of(tasks.add, tasks.add.enqueue(1).id)
    # The server must respond without taking the row.
    with connection.cursor() as cursor:
        cursor.execute("CREATE SCHEMA held; ALTER TABLE windlass_outbox SET SCHEMA held")
        server.start()
        with monkeypatch.context() as patch:
            patch.setitem(connection.settings_dict["OPTIONS"], "options", "-c search_path=held")
            try:
                assert next(texts := handle.sse()) == ": waiting\n\n"
                with pytest.raises(TimeoutError, match="still in the outbox"):
                    asyncio.run(handle.aresult(0))
                with pytest.raises(WindlassError, match="still in the outbox"):
                    handle.cancel()
                assert '"deleted"' in "".join(handle_of(tasks.add, uuid.uuid4()).sse())
            finally:
                cursor.execute("ALTER TABLE held.windlass_outbox SET SCHEMA public; DROP SCHEMA held")
        until(lambda: not cursor.execute("SELECT 1 FROM windlass_outbox WHERE id = %s", [handle.id]).fetchone())
    handle.cancel()
    assert '"cancelled"' in "".join(texts)


of_acme = Windlass("http://127.0.0.1:1", token=f"wl_{'0' * 16}_{'a' * 64}.acme")


def test_row_in_the_outbox_names_the_namespace_of_the_token(set_options):
    set_options(outbox="default", windlass=f"{__name__}.of_acme")
    with transaction.atomic(), connection.cursor() as cursor:
        id = tasks.add.enqueue(1, b=2).id
        cursor.execute("SELECT job->'headers'->>'windlass-namespace' FROM windlass_outbox WHERE id = %s", [id])
        assert cursor.fetchone() == ("acme",)
        transaction.set_rollback(True)


def test_error_of_a_task_has_no_log_lines(worker):
    (error,) = finished(tasks.log_and_fail.enqueue()).errors
    assert error.exception_class is KeyError and error.traceback.endswith("KeyError: 2\n")


def test_worker_runs_only_imported_tasks(worker, server):
    payload = {"args": [], "kwargs": {}}
    foreign = jobs.enqueue_many(OutgoingJob(kind, payload) for kind in ("os.getpid", "shop.never_imported.hidden"))
    assert finished(tasks.add.enqueue(1, 2)).return_value == 3
    assert finished(tasks.add.using(queue_name="mail").enqueue(3)).return_value == 3
    assert finished(asyncio.run(tasks.create_group.aenqueue("staff"))).return_value == "staff"
    assert finished(tasks.declared_elsewhere.using(backend="default").enqueue()).return_value == "ran"
    for handle in foreign:
        assert (handle.status().state, handle.status().attempt) == ("ready", 0)
        with pytest.raises(TaskResultDoesNotExist, match="not a task of this project"):
            default_task_backend.get_result(handle.id)
    assert "shop.never_imported" not in sys.modules


@pytest.mark.parametrize("worker", [{"CONN_MAX_AGE": "600"}], indirect=True)
def test_worker_starts_as_manage_py_does_and_replaces_a_broken_connection(worker):
    shared, isolated = (finished(it.enqueue()).return_value for it in (tasks.shared_process, tasks.isolated_process))
    assert (shared["is_set_up"], isolated["is_set_up"]) == (True, True)
    assert shared["pid"] not in (isolated["pid"], isolated["parent"])
    if multiprocessing.get_all_start_methods()[0] == "fork":
        assert finished(tasks.use_a_pool.enqueue(None)).return_value["parent"] == shared["pid"]
    assert finished(tasks.use_a_pool.enqueue("forkserver")).return_value["pid"] != shared["pid"]
    before, forked, after = finished(tasks.query_around_a_fork.enqueue()).return_value
    assert before == after != forked

    backend = database_process.using(max_attempts=1)
    first = backend.enqueue().result(DEADLINE)
    assert backend.enqueue().result(DEADLINE) == first
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s, 60000)", [first])
    assert backend.enqueue().result(DEADLINE) != first


def test_task_that_returns_after_its_timeout_is_signalled_as_failed():
    statuses = []

    def record(task_result, **kwargs):
        statuses.append(task_result.status)

    signals.task_finished.connect(record)
    app = Windlass()
    app._handlers.add(handler_for(tasks.return_too_late))
    with running_worker(app):
        assert finished(tasks.return_too_late.enqueue()).status == "FAILED"
    signals.task_finished.disconnect(record)
    assert statuses == ["FAILED"]


def test_job_has_the_options_of_the_task_and_the_settings(server, set_options):
    job = server.job(tasks.create_group.using(run_after=timezone.now() + timedelta(days=1)).enqueue(name="later"))
    assert (job["kind"], job["payload"]) == (
        "shop.django_tasks.create_group",
        {"args": [], "kwargs": {"name": "later"}},
    )
    assert (job["queue"], job["priority"], job["state"]) == ("mail", 5, "scheduled")
    assert (job["max_attempts"], job["retention_ms"], job["headers"]) == (1, 86_400_000, [["tenant", "acme"]])

    set_options(max_attempts=7, timeout="2m")
    later = timezone.now() + timedelta(days=1)
    assert server.job(tasks.add.using(run_after=later).enqueue(1))["max_attempts"] == 7
    job = server.job(tasks.succeed_in_second_attempt.using(run_after=later).enqueue())
    assert (job["max_attempts"], job["timeout_ms"]) == (3, 120_000)


@pytest.mark.parametrize("use_tz", [True, False])
def test_result_has_the_times_and_the_return_value(either, settings, use_tz):
    settings.USE_TZ = use_tz
    result = tasks.add.using(run_after=timezone.now() + timedelta(hours=1)).enqueue((1,), [2])
    assert either.run_all() == 0
    result.refresh()
    assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
    either.advance("1h")
    either.run_all()
    result.refresh()
    assert (result.status, result.return_value, result.attempts, result.errors) == ("SUCCESSFUL", [1, 2], 1, [])
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert timezone.is_aware(result.finished_at) == use_tz
    assert pickle.loads(pickle.dumps(result)).return_value == [1, 2]
    with pytest.raises(TaskResultMismatch):
        tasks.parse.get_result(result.id)


def test_failed_task_has_its_exception_class(either):
    results = tasks.parse.enqueue("{"), tasks.return_a_set.enqueue()
    either.run_all(raise_errors=False)
    assert [finished(result).status for result in results] == ["FAILED", "FAILED"]
    assert [error.exception_class for it in results for error in it.errors] == [json.JSONDecodeError, TypeError]
    assert "json.loads(text)" in results[0].errors[0].traceback


def test_cancelled_task_has_failed(either):
    result = tasks.add.enqueue(1)
    jobs._backend.cancel(result.id, "default")
    assert (finished(result).status, result.errors[0].exception_class) == ("FAILED", JobFailed)


def test_return_value_that_was_not_stored_is_an_error(either):
    result = tasks.return_too_much.enqueue()
    either.run_all()
    assert finished(result).status == "SUCCESSFUL"
    with pytest.raises(ResultGone):
        _ = result.return_value


def test_task_fails_if_its_declared_result_cannot_be_stored(either):
    result = tasks.declare_too_much.enqueue()
    either.run_all(raise_errors=False)
    assert finished(result).status == "FAILED"


def test_retry_shows_in_the_context_the_signals_and_the_result(windlass_server):
    events = []

    def record(signal, task_result, **kwargs):
        events.append((names[signal], task_result.status, len(task_result.errors)))

    names = {signals.task_enqueued: "enqueued", signals.task_started: "started", signals.task_finished: "finished"}
    for signal in names:
        signal.connect(record)
    result = tasks.succeed_in_second_attempt.enqueue()
    with pytest.raises(ValueError, match="first"):
        windlass_server.run_all()
    windlass_server.advance("2m")
    windlass_server.run_all()
    for signal in names:
        signal.disconnect(record)

    assert (finished(result).return_value, result.attempts) == (result.id, 2)
    assert [error.exception_class for error in result.errors] == [ValueError]
    first = [("enqueued", "READY", 0), ("started", "RUNNING", 0), ("finished", "READY", 1)]
    assert events == [*first, ("started", "RUNNING", 1), ("finished", "SUCCESSFUL", 1)]


def test_result_does_not_exist_for_other_ids(windlass_server):
    result = tasks.add.enqueue(1)
    for id in ("", "../queues", "任务", str(uuid.uuid4()), echo.enqueue("not a task").id):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(id)
    assert default_task_backend.get_result(f" {result.id}\n").task.func is tasks.add.func


def test_invalid_tasks_and_arguments_are_refused(windlass_fake):
    with pytest.raises(InvalidTask, match="timeout is 'soon'"):
        task(timeout="soon")(finished)
    with pytest.raises(InvalidTask, match="not valid for backend"):
        tasks.add.using(queue_name="unknown")
    with pytest.raises(TypeError, match="Unsupported type"):
        tasks.add.enqueue(timezone.now())
    with pytest.raises(ValueError, match="not JSON compliant"):
        tasks.add.enqueue(float("nan"))
    tasks.add.enqueue(1, b=2)
    assert windlass_fake.enqueued(tasks.add) == [{"args": [1], "kwargs": {"b": 2}}]


def test_backend_without_the_application_fails_the_system_checks(settings):
    settings.INSTALLED_APPS = [app for app in settings.INSTALLED_APPS if app != "windlass_queue.django"]
    assert [error.id for error in checks.run_checks()] == ["windlass.E001"]


def test_result_of_enqueue_equals_that_of_get_result():
    result = tasks.add.using(run_after=timezone.now().replace(microsecond=0) + timedelta(days=1)).enqueue(1)
    assert tasks.add.get_result(result.id) == result


def test_context_and_result_have_the_priority_and_time_of_the_enqueue(windlass_server):
    for priority, run_after in [(100, timezone.now().replace(microsecond=0) + timedelta(hours=1)), (0, None)]:
        result = tasks.describe_task.using(priority=priority, run_after=run_after).enqueue()
        windlass_server.advance("2h")
        windlass_server.run_all()
        found = tasks.describe_task.get_result(result.id)
        assert (found.task.priority, found.task.run_after) == (priority, run_after)
        assert found.return_value == [priority, run_after and run_after.isoformat()]


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("hours", [-24, 0, 1])
def test_run_after_reads_back_also_if_it_has_passed(either, settings, use_tz, hours):
    settings.USE_TZ = use_tz
    run_after = timezone.now().replace(microsecond=0) + timedelta(hours=hours)
    result = tasks.describe_task.using(run_after=run_after).enqueue()
    either.advance("2h")
    either.run_all()
    found = tasks.describe_task.get_result(result.id)
    assert (found.task.run_after, found.return_value[1]) == (run_after, run_after.isoformat())


@pytest.mark.parametrize("text", ["x", "订\n\n"])
def test_long_message_does_not_hide_the_exception_class(either, text):
    results = [tasks.fail_at_length.enqueue(text, is_built_in) for is_built_in in (True, False)]
    either.run_all(raise_errors=False)
    assert [finished(it).errors[0].exception_class for it in results] == [ValueError, json.JSONDecodeError]


def test_tasks_run_in_workflows(either):
    flow = jobs.workflow()
    first = flow.add(tasks.add, 1, b=2)
    last = flow.add(tasks.add, first, b=flow.add(tasks.add, 10, first))
    graph, chain = flow.start(), jobs.chain(job_of(tasks.add, "a", "b"), echo, tasks.create_group).start()
    either.run_all()
    assert (graph.result(last, timeout=0), chain.result(timeout=0)) == (16, "ab")
    with pytest.raises(TypeError, match="invalid arguments of add: missing a required argument: 'a'"):
        job_of(tasks.add)


@pytest.mark.parametrize("report", [tasks.report_failure, tasks.report_failure_in_context])
def test_task_as_failure_node_gets_the_failure(either, report):
    flow = jobs.workflow()
    flow.add(tasks.add, 1, b="text").named("sum")
    node = flow.on_failure(report)
    handle = flow.start()
    either.run_all(raise_errors=False)
    cause, name, error = handle.result(node, timeout=0)
    assert (cause, name, "TypeError" in error) == ("dead", "sum", True)


def test_result_that_would_reach_a_task_changed_is_refused():
    app = Windlass(strict_values=True)

    @app.job
    def price() -> Decimal: ...

    flow = app.workflow()
    node = flow.add(price)
    for args, kwargs in [((node,), {}), ((1,), {"b": node})]:
        with pytest.raises(TypeError, match="Decimal would arrive as a string; return plain JSON"):
            flow.add(tasks.add, *args, **kwargs)
    flow.add(tasks.add, node.on("death"))
    flow.add(tasks.report_failure, node, "", "")


def test_task_that_returns_an_unstarted_workflow_is_told_what_to_call(either):
    result = tasks.forget_to_start.enqueue()
    either.run_all(raise_errors=False)
    assert "call its start" in finished(result).errors[0].traceback


def test_tasks_run_on_schedules(windlass_server, set_options):
    set_options(max_attempts=3)
    app = Windlass()
    app.schedule("plain", tasks.describe_task, every="1h")
    app.schedule("arguments", job_of(tasks.add.using(queue_name="mail"), 1, b=2), every="1h")
    app.apply()
    windlass_server.advance("61m")
    assert windlass_server.run_all() == 2
    stored = windlass_server.request("GET", "/schedules/arguments")
    assert (stored["queue"], stored["max_attempts"]) == ("mail", 3)
    assert tasks.add.get_result(stored["last_job"]).return_value == 3


def test_result_needs_no_right_to_read_the_outbox(set_options):
    set_options(outbox="default")
    result = tasks.add.using(run_after=timezone.now() + timedelta(days=1)).enqueue(1)
    role = f"inserter_{uuid.uuid4().hex}"
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(f"CREATE ROLE {role}; GRANT INSERT ON windlass_outbox TO {role}; SET LOCAL ROLE {role}")
        assert tasks.add.get_result(result.id).status == "READY"
        transaction.set_rollback(True)


@pytest.mark.parametrize("worker", [{"CONN_MAX_AGE": "600"}], indirect=True)
def test_transaction_that_a_job_leaves_open_is_rolled_back(worker):
    for add in (transactions.add_group, transactions.add_group_isolated, transactions.add_group_async):
        for begin, raises in (("sql", True), ("sql", False), ("atomic", False)):
            with pytest.raises(JobFailed, match="its own error" if raises else "its writes are lost"):
                add.enqueue("lost", begin, raises).result(DEADLINE)
            add.enqueue("kept", "", False).result(DEADLINE)
            assert [group.name for group in Group.objects.all()] == ["kept"]
            Group.objects.all().delete()
        add.enqueue("committed", "manual", False).result(DEADLINE)
        assert Group.objects.all().delete()[0] == 1


def test_session_state_does_not_reach_the_next_job_by_default(worker):
    for swap in (transactions.swap_search_path, transactions.swap_search_path_isolated):
        assert "acme" not in [swap.enqueue("acme").result(DEADLINE) for _ in range(2)]


@pytest.mark.parametrize("days", [-30_000, 4_000])
def test_errors_name_run_after(windlass_fake, days):
    late = tasks.describe_task.using(run_after=timezone.now() + timedelta(days=days))
    with pytest.raises(ValueError, match="run_after is"):
        late.enqueue()
    with pytest.raises(ValueError, match="cannot have run_after"):
        Windlass().schedule("late", late, every="1h")


@pytest.mark.parametrize(
    ("options", "expected"),
    [({"redeliver": True}, True), ({"defaults": 2028}, False), ({"max_attempts": 2}, False)],
)
def test_only_a_task_with_one_attempt_needs_the_header_for_redelivery(set_options, server, options, expected):
    set_options(**options)
    assert ("windlass-redeliver" in dict(server.job(tasks.add.enqueue(1, 2))["headers"])) == expected


def test_configured_queue_without_a_task_is_served_without_a_warning(capfd, request):
    request.getfixturevalue("worker")
    assert finished(tasks.add.using(queue_name="reports").enqueue(3)).return_value == 3
    assert "no handler declares" not in capfd.readouterr().err
