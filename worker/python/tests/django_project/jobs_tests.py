"""`@jobs.job` in a Django project. These tests also run with Django 5.2."""

import asyncio
import contextlib
import contextvars
import json
import os
import re
import subprocess
import sys
from importlib import import_module

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group
from django.core import checks
from django.core.cache import caches
from django.core.management import CommandError, call_command
from django.db import DatabaseError, connection, connections, transaction
from shop import tasks
from shop.jobs import jobs
from shop.tasks import async_database_process, count_groups, database_process, echo
from support import DEADLINE, ServerProcess, until

from windlass_queue import QueueFull, Unique, Windlass, WindlassError, current_job
from windlass_queue.django import _unsent
from windlass_queue.django._checks import check_outbox
from windlass_queue.django._outbox import watching_outboxes
from windlass_queue.django._worker import _Connections
from windlass_queue.django.models import UnsentJob

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "other"])


def exists(handle):
    with contextlib.suppress(WindlassError):
        return bool(handle.status())
    return False


def outbox_rows():
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM windlass_outbox")
        return cursor.fetchone()[0]


def test_only_committed_jobs_and_messages_are_sent(outbox, server):
    jobs.apply()
    with transaction.atomic():
        rolled_back = [echo.enqueue("rolled back"), jobs.publish("orders.lost", 1)]
        transaction.set_rollback(True)
    with transaction.atomic():
        with transaction.atomic():
            rolled_back.append(echo.enqueue("rolled back to a savepoint"))
            transaction.set_rollback(True)
        message = jobs.publish("orders.paid", 2)
        committed = jobs.enqueue_many([echo.job("nul \u0000"), echo.job("%s")])
        assert not any(map(exists, committed))
        assert outbox_rows() == (3 if outbox else 0)
    until(lambda: outbox_rows() == 0)
    assert [server.job(it)["payload"] for it in (message, *committed)] == [2, {"text": "nul \u0000"}, {"text": "%s"}]
    assert not {it.id for it in rolled_back} & {job["id"] for job in server.jobs("orders") + server.jobs("billing")}


def test_job_of_a_commit_waits_for_room_in_a_full_queue(outbox, server):
    queue = f"limited-{outbox}"
    limited = echo.using(queue=queue)
    server.request("PUT", f"/queues/{queue}/length", {"max_length": 2})
    limited.enqueue("first")
    with transaction.atomic():
        jobs.enqueue_many([limited.job("second"), limited.job("third")])
    if not outbox:
        assert (len(server.jobs(queue)), UnsentJob.objects.count()) == (2, 1)
        with pytest.raises(QueueFull):
            limited.enqueue("fourth")
    server.request("PUT", f"/queues/{queue}/length", {"max_length": None})
    until(lambda: outbox_rows() == UnsentJob.objects.count() == 0)
    assert len(server.jobs(queue)) == 3


def test_job_of_a_group_does_not_overtake_an_unsent_one(server, monkeypatch):
    monkeypatch.setattr("windlass_queue.django._commit.resend_soon", lambda *_: None)
    ordered = echo.using(queue="in-order", group="acme")
    ordered.using(group="other").enqueue("fills the queue")
    for text, max_length in (("first", 1), ("second", None)):
        server.request("PUT", "/queues/in-order/length", {"max_length": max_length})
        with transaction.atomic():
            ordered.enqueue(text)
    assert (len(server.jobs("in-order")), UnsentJob.objects.count()) == (1, 2)
    sent, request = [], jobs.server.request
    monkeypatch.setattr(jobs.server, "request", lambda *args: (sent.append(args[2]), request(*args))[1])
    assert _unsent._resend("default", [jobs.server])
    assert [json.loads(body)["payload"]["text"] for body in sent] == ["first", "second"]


def test_late_job_counts_its_delay_and_expiry_from_the_enqueue(server, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("windlass_queue.django._commit.DeferredBatch.send", lambda _: None)
        patch.setattr("windlass_queue.django._commit.now_ms", lambda: _unsent.now_ms() - 7_200_000)
        with transaction.atomic():
            due, expired = echo.using(delay="1h").enqueue("due"), echo.using(expires_in="1h").enqueue("expired")
    assert _unsent._resend("default", [jobs.server])
    assert (due.status().state, exists(expired), UnsentJob.objects.count()) == ("ready", False, 0)


def test_job_is_sent_at_once_outside_a_transaction_or_with_tx_false(outbox):
    assert exists(echo.enqueue("outside"))
    with transaction.atomic():
        assert exists(echo.using(tx=False).enqueue("inside"))


@pytest.mark.parametrize(("outer", "inner"), [("default", "other"), ("other", "default")])
@pytest.mark.parametrize("rolled_back", [None, "default", "other"])
def test_job_waits_for_the_transactions_of_all_databases(outer, inner, rolled_back):
    with transaction.atomic(using=outer):
        with transaction.atomic(using=inner):
            handle = echo.enqueue("two databases")
            transaction.set_rollback(rolled_back == inner, using=inner)
        assert not exists(handle)
        transaction.set_rollback(rolled_back == outer, using=outer)
    assert exists(handle) == (rolled_back is None)
    assert UnsentJob.objects.count() == UnsentJob.objects.using("other").count() == 0


def test_row_is_in_the_database_that_has_the_transaction():
    with transaction.atomic(using="other"):
        handle = echo.enqueue("other database")
        assert (UnsentJob.objects.count(), UnsentJob.objects.using("other").count()) == (0, 1)
    assert (exists(handle), UnsentJob.objects.using("other").count()) == (True, 0)


def test_job_that_the_server_will_never_take_stays_as_a_refused_row(caplog):
    with transaction.atomic():
        jobs.publish("nobody.subscribes", must_route=True)
    assert UnsentJob.objects.get().refused in caplog.text


def test_refused_job_does_not_keep_the_others_from_being_sent(caplog):
    exclusive = echo.using(delay="1h", unique=Unique(key="held", on_conflict="refuse"))
    exclusive.enqueue("holder")
    with transaction.atomic():
        handles = [exclusive.enqueue("a"), *jobs.enqueue_many([exclusive.job("b"), echo.job("c")]), echo.enqueue("d")]
        with pytest.raises(WindlassError, match="after its transaction has committed"):
            handles[0].cancel()
    assert [exists(handle) for handle in handles] == [False, False, True, True]
    assert [f"job {it.id} was refused" in caplog.text for it in handles] == [1, 1, 0, 0]
    assert not UnsentJob.objects.exists()


def test_commit_retries_an_unreachable_server_only_for_its_first_job(caplog, monkeypatch):
    stopped = ServerProcess()
    stopped.kill()
    monkeypatch.setattr("windlass_queue.django._commit.resend_soon", lambda *_: None)
    app, tries = Windlass(stopped.url, timeout=1), []
    send = app.server.send
    monkeypatch.setattr(app.server, "send", lambda *args, **more: (tries.append(args[2]), send(*args, **more))[1])
    for _ in range(2):
        with transaction.atomic():
            handles = [app.enqueue_many([echo.job("x")])[0] for _ in range(3)]
        first, *others = (sum(handle.id.encode() in body for body in tries) for handle in handles)
        assert (first > 1, others) == (True, [0, 0])
        assert all(handle.id in caplog.text for handle in handles)
    # The project's server must not get the jobs of another one.
    assert not _unsent._resend("default", [jobs.server]) and UnsentJob.objects.count() == 6


@pytest.fixture(params=["set_autocommit", "AUTOCOMMIT"])
def autocommit_off(request):
    if request.param == "AUTOCOMMIT":
        connection.close()
        connection.settings_dict["AUTOCOMMIT"] = False
    else:
        transaction.set_autocommit(False)
    yield
    connection.settings_dict["AUTOCOMMIT"] = True
    connection.close()


def test_outbox_follows_a_manual_transaction(set_options, autocommit_off):
    set_options(outbox="default")
    rolled_back = echo.enqueue("rolled back")
    transaction.rollback()
    with transaction.atomic():
        inside = echo.enqueue("inside atomic")
    outside = echo.enqueue("outside atomic")
    assert outbox_rows() == 2
    transaction.commit()
    until(lambda: exists(inside) and exists(outside))
    assert not exists(rolled_back)


def test_manual_transaction_without_the_outbox_is_refused(autocommit_off):
    for block in (contextlib.nullcontext, transaction.atomic):
        with block(), pytest.raises(transaction.TransactionManagementError, match="set the option 'outbox'"):
            echo.enqueue("x")
    assert exists(echo.using(tx=False).enqueue("at once"))
    assert exists(asyncio.run(echo.aenqueue("at once")))


def test_transaction_of_raw_sql_is_refused():
    connection.cursor().execute("BEGIN")
    with pytest.raises(transaction.TransactionManagementError):
        echo.enqueue("x")
    connection.cursor().execute("ROLLBACK")


def test_tx_takes_djangos_connections_and_cursors():
    with transaction.atomic(), connection.cursor() as cursor:
        handles = [echo.using(tx=tx).enqueue("explicit") for tx in (connection, connections["default"], cursor)]
        assert outbox_rows() == 3
    until(lambda: all(map(exists, handles)))
    with pytest.raises(ValueError, match="autocommit mode"):
        echo.using(tx=connection).enqueue("x")
    with pytest.raises(TypeError, match="not to sqlite"):
        echo.using(tx=connections["other"]).enqueue("x")


def test_worker_runs_jobs_with_a_new_connection_for_each(worker):
    Group.objects.create(name="staff")
    assert count_groups.enqueue().result(DEADLINE) == 1
    handles = [job.enqueue() for job in (database_process, async_database_process) for _ in range(2)]
    processes = [handle.result(DEADLINE) for handle in handles]
    assert len(set(processes)) == 4

    def are_closed():
        with connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM pg_stat_activity WHERE pid = ANY(%s)", [processes])
            return cursor.fetchone()[0] == 0

    until(are_closed)


def test_worker_takes_the_flags_of_windlass_worker():
    def run(*flags):
        command = [sys.executable, "manage.py", "windlass_worker", *flags]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert run("--apply").stdout.splitlines()[0] == "stored the subscription of the queue billing"
    refused = run("--processes", "0")
    assert (refused.returncode, "--processes must be" in refused.stderr) == (2, True)


def test_worker_refuses_jobs_for_two_servers(server):
    other = Windlass(f"{server.url}/other")
    other.job(kind="other")(lambda: None)
    with pytest.raises(CommandError, match="different servers"):
        call_command("windlass_worker", "--apply")


def test_migration_has_the_servers_table_and_can_be_reversed():
    def words(statement):
        return re.sub(r"--.*|IF NOT EXISTS", "", statement).split()

    printed = subprocess.check_output([os.environ["WINDLASS_BINARY"], "outbox", "sql"], text=True)
    assert words(import_module("windlass_queue.django.migrations.0001_initial").CREATE) == words(printed)
    assert "windlass_outbox" not in connections["other"].introspection.table_names()
    with transaction.atomic():
        call_command("migrate", "windlass", "zero", verbosity=0)
        with pytest.raises(WindlassError, match="manage.py migrate"):
            echo.using(tx=connection).enqueue("x")
        transaction.set_rollback(True)
    call_command("makemigrations", check=True, dry_run=True, verbosity=0)


@pytest.mark.parametrize(
    ("options", "id", "message"),
    [
        ({"url": "http://example.org"}, "E003", "'url' is not one of .* WINDLASS_URL"),
        ({"max_attempts": "5"}, "E003", "max_attempts must be a whole number"),
        ({"retention": "a while"}, "E003", "retention is 'a while'"),
        ({"outbox": True}, "E004", r"must be one of \['default', 'other'\]"),
        ({"outbox": "other"}, "E004", "needs PostgreSQL"),
        ({"windlass": "shop.jobs.missing"}, "E005", "dotted path of a Windlass object"),
        ({"windlass": "shop.tasks.echo"}, "E005", "dotted path of a Windlass object"),
    ],
)
def test_wrong_option_fails_the_system_checks(set_options, options, id, message):
    assert checks.run_checks() == []
    set_options(**options)
    [error] = checks.run_checks()
    assert error.id == f"windlass.{id}"
    assert re.search(message, error.msg)


def test_queues_as_a_string_fail_the_system_checks(settings):
    settings.TASKS = {"default": {"BACKEND": "windlass_queue.django.Backend", "QUEUES": "mail"}}
    assert [error.id for error in checks.run_checks()] == ["windlass.E002"]


@pytest.mark.django_db(databases=["default", "other"])
def test_handlers_see_the_transaction_of_the_test(windlass_fake):
    with transaction.atomic():
        Group.objects.create(name="uncommitted")
        handle = count_groups.enqueue()
        windlass_fake.run_all()
    assert handle.result(0) == 1


def test_fixture_server_gets_jobs_on_commit_despite_the_outbox(outbox, windlass_server):
    with transaction.atomic():
        handle = echo.enqueue("to the fixture")
        assert windlass_server.run_all() == 0
    windlass_server.run_all()
    assert handle.result(0) == "to the fixture"


def test_job_is_sent_although_an_earlier_callback_of_the_commit_raises():
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        with transaction.atomic():
            rolled_back = echo.enqueue("rolled back")
            transaction.set_rollback(True)
        committed = echo.enqueue("committed")
    assert (exists(committed), exists(rolled_back)) == (True, False)


def test_step_inside_a_transaction_of_the_handler_is_refused(windlass_fake):
    app = Windlass()

    def create(name):
        with transaction.atomic():
            return Group.objects.create(name=name).name

    @app.job
    def onboard(name: str, in_transaction: bool) -> str:
        with transaction.atomic() if in_transaction else contextlib.nullcontext():
            return current_job().step("create", create, name)

    with transaction.atomic():
        handle = onboard.enqueue("allowed", False)
        windlass_fake.run_all(app)
    assert handle.result(0) == "allowed"
    onboard.enqueue("refused", True)
    with pytest.raises(RuntimeError, match="'create' is inside a database transaction"):
        windlass_fake.run_all(app)


def test_step_is_refused_after_the_handler_has_turned_autocommit_off(windlass_fake):
    app = Windlass()

    @app.job
    def onboard() -> None:
        transaction.set_autocommit(False)
        try:
            current_job().step("create", lambda: Group.objects.create(name="a").name)
        finally:
            transaction.rollback()
            transaction.set_autocommit(True)

    onboard.enqueue()
    with pytest.raises(RuntimeError, match="'create' is inside a database transaction"):
        windlass_fake.run_all(app)


@pytest.mark.parametrize("alias", ["default", "other"])
@pytest.mark.parametrize("begin", ["set_autocommit", "BEGIN", "atomic"])
@pytest.mark.parametrize("method", ["step", "astep"])
def test_step_must_commit_its_writes(windlass_fake, alias, begin, method):
    app, database, block = Windlass(), connections[alias], transaction.atomic(alias)

    def end(verb):
        if begin == "atomic":
            block.__exit__(None if verb == "COMMIT" else OSError, None, None)
        elif begin == "BEGIN":
            database.cursor().execute(verb)
        else:
            getattr(database, verb.lower())()
            database.set_autocommit(True)

    def start():
        if begin == "BEGIN":
            database.cursor().execute("BEGIN")
        else:
            block.__enter__() if begin == "atomic" else database.set_autocommit(False)

    def write(commits: bool) -> int:
        start()
        Group.objects.using(alias).create(name=f"commits: {commits}")
        if commits:
            end("COMMIT")
            start()  # A transaction that only reads may stay open.
        return Group.objects.using(alias).count()

    @app.job
    def step(commits: bool) -> None:
        current_job().step("write", write, commits)

    @app.job
    async def astep(commits: bool) -> None:
        await current_job().astep("write", sync_to_async(write), commits)

    for commits, state in ((True, "succeeded"), (False, "dead")):
        handle = {"step": step, "astep": astep}[method].enqueue(commits)
        windlass_fake.run_all(app, raise_errors=False)
        end("ROLLBACK")
        assert (handle.status().state, "has not committed" in handle.status().reason) == (state, not commits)


@pytest.mark.parametrize("ending", ["none", "close", "commit and close", "rollback and close", "close after an error"])
def test_step_on_a_new_connection_must_commit_before_it_closes(windlass_fake, ending):
    app = Windlass()

    def write() -> None:
        connection.close()
        transaction.set_autocommit(False)
        Group.objects.create(name="manual")
        if ending == "close after an error":
            try:
                Group.objects.create(name="manual")
            except DatabaseError:
                connection.close()
        elif ending != "none":
            for method in ending.split(" and "):
                getattr(connection, method)()
        Group.objects.count()

    handle = app.job(kind="write")(lambda: current_job().step("write", write)).enqueue()
    windlass_fake.run_all(app, raise_errors=False)
    connection.close()
    is_lost = ending in ("none", "close")
    assert handle.status().state == ("dead" if is_lost else "succeeded")
    assert ("has not committed" in handle.status().reason) == is_lost


@pytest.mark.parametrize("in_test_transaction", [False, True])
def test_step_under_async_to_sync_is_refused_inside_atomic(windlass_fake, in_test_transaction):
    app = Windlass()

    async def create() -> int:
        return (await Group.objects.acreate(name=current_job().id)).pk

    async def steps() -> int:
        return await current_job().astep("create", create)

    @app.job
    def onboard(in_transaction: bool) -> int:
        with transaction.atomic() if in_transaction else contextlib.nullcontext():
            return async_to_sync(steps)()

    with transaction.atomic() if in_test_transaction else contextlib.nullcontext():
        allowed, refused = onboard.enqueue(False), onboard.enqueue(True)
        windlass_fake.run_all(app, raise_errors=False)
    assert Group.objects.get().pk == allowed.result(0)
    assert "'create' is inside a database transaction" in refused.status().reason


def test_always_outbox_needs_no_server_outside_a_transaction(set_options):
    set_options(outbox="default", always_outbox=True)
    [handle] = Windlass("127.0.0.1:1", timeout="100ms").enqueue_many([echo.job("x")])
    until(lambda: exists(echo.handle(handle.id)))


def test_always_outbox_also_takes_the_jobs_of_async_code(set_options):
    set_options(outbox="default", always_outbox=True)
    app = Windlass("127.0.0.1:1", timeout="100ms")

    async def enqueue():
        try:
            return await app.aenqueue_many([echo.job("x")])
        finally:
            await sync_to_async(connections.close_all)()

    for [handle] in (asyncio.run(enqueue()), async_to_sync(enqueue)()):
        until(lambda id=handle.id: exists(echo.handle(id)))


def test_find_waits_for_committed_rows_of_the_outbox(set_options, monkeypatch):
    monkeypatch.setattr("windlass_queue.django._outbox._ARRIVAL_WAIT", 10)
    set_options(outbox="default")
    remind = echo.using(delay="1d", unique=Unique(by=["text"]))
    for n, find in enumerate([remind.find, async_to_sync(remind.afind), transaction.atomic(remind.find)] * 2):
        with transaction.atomic():
            handle = remind.enqueue(f"find \u0000 {n}")
            assert find(f"find \u0000 {n}") is None
        assert find(f"find \u0000 {n}").id == handle.id


def test_find_raises_while_the_job_may_be_in_the_outbox(set_options, server):
    set_options(outbox="default")
    remind = echo.using(queue="draining", unique=Unique(by=["text"]))
    server.request("PUT", "/queues/draining/length", {"max_length": 0})
    with transaction.atomic():
        remind.enqueue("waits")
    with pytest.raises(WindlassError, match="still in the outbox"):
        remind.find("waits")
    server.request("PUT", "/queues/draining/length", {"max_length": None})
    until(lambda: outbox_rows() == 0)


def test_entry_whose_backend_cannot_be_imported_does_not_affect_jobs(settings):
    settings.TASKS = {**settings.TASKS, "missing": {"BACKEND": "does.not.exist"}}
    assert exists(echo.enqueue("x"))


def test_outbox_that_no_server_reads_is_reported(set_options, monkeypatch, caplog):
    monkeypatch.setattr("windlass_queue._transactions.readers._TIMEOUT", DEADLINE)
    set_options(outbox="default")
    assert checks.run_checks(databases=["default"]) == []
    with transaction.atomic(), connection.cursor() as cursor:
        # The server reads the table of the schema `public`.
        cursor.execute("CREATE SCHEMA app; CREATE TABLE app.windlass_outbox (LIKE windlass_outbox INCLUDING ALL)")
        cursor.execute("SET LOCAL search_path = app")
        cursor.execute("INSERT INTO windlass_outbox (job, at) VALUES ('{}', now() - interval '1 hour')")
        [warning] = check_outbox(databases=["default"])
        transaction.set_rollback(True)
    assert "a row of app.windlass_outbox has waited" in warning.msg
    with monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict, "NAME", "another")
        assert "and not of another" in checks.run_checks()[0].msg
    plain = ServerProcess()
    try:
        monkeypatch.setattr("shop.jobs.jobs", Windlass(plain.url))
        [warning] = checks.run_checks()
        assert (warning.id, "reads no outbox" in warning.msg) == ("windlass.W001", True)
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute("SET LOCAL search_path = not_migrated")
            assert check_outbox(databases=["default"]) == []
        with watching_outboxes():
            until(lambda: warning.msg in caplog.messages)
    finally:
        plain.kill()


def test_handle_follows_the_job_that_holds_its_unique_key_at_the_commit():
    unique = echo.using(queue="unserved", unique=Unique(key="held"))
    holder = unique.enqueue("first")
    with transaction.atomic():
        handle = unique.enqueue("second")
    assert (handle.id, handle.duplicate, handle.status().state) == (holder.id, True, "ready")


@pytest.mark.parametrize("worker", [{"CONN_MAX_AGE": "0"}, {"CONN_MAX_AGE": "600"}], indirect=True)
def test_other_threads_of_a_job_replace_broken_connections(worker):
    for job in [tasks.database_process_under_run, tasks.database_process_in_thread] * 3:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_terminate_backend(%s, 5000)", [job.enqueue().result(DEADLINE)])


def test_handler_succeeds_and_its_job_waits_if_the_queue_is_full_at_the_commit(worker, server):
    echo.using(queue="no-room").enqueue("first")
    server.request("PUT", "/queues/no-room/length", {"max_length": 1})
    assert tasks.enqueue_on_commit.enqueue("no-room").result(DEADLINE) is None
    server.request("PUT", "/queues/no-room/length", {"max_length": None})
    until(lambda: len(server.jobs("no-room")) == 2)


def test_job_can_be_cancelled_right_after_its_commit(outbox):
    for _ in range(3):
        with transaction.atomic():
            handle = echo.using(delay="1d").enqueue("reminder")
        handle.cancel()
        assert handle.status().state == "cancelled"


@pytest.mark.parametrize("rolls_back", [False, True])
def test_change_that_outlasts_a_rollback_gets_a_warning(caplog, rolls_back):
    direct, deferred = (echo.using(delay="1d").enqueue("reminder") for _ in range(2))
    flow = jobs.workflow()
    batch = flow.batch("all")
    started = flow.start()
    with transaction.atomic():
        direct.cancel()
        transaction.on_commit(deferred.cancel)
        started.fill(batch, [])
        deferred.status()
        transaction.set_rollback(rolls_back)
    changes = [f"change of job {direct.id} (echo)", f"change of the workflow {flow.name}"]
    assert sorted(re.findall("rolled back, but the (.*) stays", caplog.text)) == (changes if rolls_back else [])
    assert deferred.status().state == ("scheduled" if rolls_back else "cancelled")


def test_workflow_starts_only_after_the_commit():
    flow = jobs.chain(echo.job("first"))
    with transaction.atomic():
        for start in (flow.start, async_to_sync(flow.astart)):
            with pytest.raises(transaction.TransactionManagementError, match="on_commit"):
                start()
        transaction.on_commit(flow.start)
    assert flow.start().duplicate


def test_async_to_sync_follows_the_transaction_of_its_caller(outbox, server):
    with transaction.atomic():
        rolled_back = async_to_sync(echo.aenqueue)("rolled back")
        at_once = async_to_sync(echo.using(tx=False).aenqueue)("at once")
        transaction.set_rollback(True)
    with transaction.atomic():
        committed = async_to_sync(echo.aenqueue)("committed")
        assert not exists(committed)
    until(lambda: exists(committed))
    assert exists(at_once) and not exists(rolled_back)
    assert exists(async_to_sync(echo.aenqueue)("outside"))


def test_jobs_of_one_thread_share_their_caches():
    def job():
        with _Connections():
            return caches["default"]

    assert contextvars.Context().run(job) is contextvars.Context().run(job)


@pytest.mark.django_db(databases=["default", "other"])
def test_fake_follows_savepoints(windlass_fake):
    app, runs = Windlass(), []
    note = app.job(kind="note")(lambda text: runs.append(text))
    with transaction.atomic():
        note.enqueue("kept")
        with pytest.raises(ZeroDivisionError), transaction.atomic():
            note.enqueue("rolled back")
            raise ZeroDivisionError
    windlass_fake.run_all(app)
    assert runs == [it["text"] for it in windlass_fake.enqueued(note)] == ["kept"]


def test_step_inside_atomic_is_refused_in_production(windlass_fake, monkeypatch):
    monkeypatch.setenv("WINDLASS_CHECKS", "0")
    app = Windlass()
    app.job(kind="atomic")(transaction.atomic(lambda: [current_job().step(it, int) for it in "ab"])).enqueue()
    with pytest.raises(RuntimeError, match="'a' is inside a database transaction"):
        windlass_fake.run_all(app)
