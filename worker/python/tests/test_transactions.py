"""`tx=` with each driver, against a real PostgreSQL and a real server."""

import asyncio
import contextlib
import contextvars
import importlib.util
import json
import os
import sqlite3
import subprocess
import uuid

import asyncpg
import psycopg
import psycopg2
import psycopg2.pool
import psycopg_pool
import pytest
import sqlalchemy
from hypothesis import given, settings
from hypothesis import strategies as st
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_asyncio
from support import DEADLINE, until

from windlass_queue import Unique, Windlass, WindlassError, current_job
from windlass_queue._checks.statements import Statement
from windlass_queue._transactions.readers import find_problem
from windlass_queue.testing import windlass_server

TEXT = "nul \u0000, 订单, '); DROP TABLE windlass_outbox; -- %s :ids $1 \\ \" {NULL}"


@pytest.fixture
def database(create_database):
    url = create_database()
    statement = subprocess.check_output([os.environ["WINDLASS_BINARY"], "outbox", "sql"])
    with psycopg.connect(url) as connection:
        connection.execute(statement)
    return url


@pytest.fixture
def relay(database):
    with windlass_server(outbox=database) as server:
        yield server


@pytest.fixture
def notes():
    return []


@pytest.fixture
def note(notes):
    @Windlass().job(queue="notes")
    def note(text: str) -> int:
        notes.append(text)
        return len(text)

    return note


def engine_url(database, driver):
    return database.replace("postgresql:", f"postgresql+{driver}:")


# Each opener yields the value for `tx` and a function that runs a statement in its transaction.
@contextlib.contextmanager
def open_dbapi(connect, database, *, as_cursor=False):
    with contextlib.closing(connect(database)) as connection, connection.cursor() as cursor:
        yield (cursor if as_cursor else connection), cursor.execute


@contextlib.contextmanager
def open_sqlalchemy(database, driver, make):
    engine = sqlalchemy.create_engine(engine_url(database, driver), poolclass=sqlalchemy.NullPool)
    with contextlib.closing(make(engine)) as tx:
        yield tx, lambda statement: tx.execute(sqlalchemy.text(statement))


def connect_raw(database):
    return psycopg.connect(database, cursor_factory=psycopg.RawCursor)


def scoped_session(engine):
    return orm.scoped_session(orm.sessionmaker(engine))


def session_with_binds(engine):
    # A statement without a table has no bind, so the test's own statements need this class.
    class Session(orm.Session):
        def execute(self, statement):
            return super().execute(statement, bind_arguments={"bind": engine})

    return Session(binds={sqlalchemy.Table("orders", sqlalchemy.MetaData()): engine})


def session_with_replica(engine):
    class Session(orm.Session):
        def get_bind(self, mapper=None, clause=None):
            is_write = isinstance(clause, (sqlalchemy.Update, sqlalchemy.Delete, sqlalchemy.TextClause))
            return engine if is_write else engine.execution_options(postgresql_readonly=True)

    return Session()


SYNC_DRIVERS = {
    "SQLAlchemy session with a replica": lambda url: open_sqlalchemy(url, "psycopg", session_with_replica),
    "SQLAlchemy session with binds": lambda url: open_sqlalchemy(url, "psycopg", session_with_binds),
    "psycopg": lambda url: open_dbapi(psycopg.connect, url),
    "psycopg cursor": lambda url: open_dbapi(psycopg.connect, url, as_cursor=True),
    "psycopg with raw cursors": lambda url: open_dbapi(connect_raw, url),
    "psycopg2": lambda url: open_dbapi(psycopg2.connect, url),
    "psycopg2 cursor": lambda url: open_dbapi(psycopg2.connect, url, as_cursor=True),
    "SQLAlchemy connection": lambda url: open_sqlalchemy(url, "psycopg", sqlalchemy.Engine.connect),
    "SQLAlchemy session": lambda url: open_sqlalchemy(url, "psycopg2", orm.Session),
    "SQLAlchemy scoped session": lambda url: open_sqlalchemy(url, "psycopg", scoped_session),
}


@contextlib.asynccontextmanager
async def open_async_psycopg(database):
    async with await psycopg.AsyncConnection.connect(database) as connection:
        yield connection, connection.execute


@contextlib.asynccontextmanager
async def open_asyncpg(database):
    async def use_json_codec(connection):
        await connection.set_type_codec("json", encoder=json.dumps, decoder=json.loads, schema="pg_catalog")

    async with asyncpg.create_pool(database, min_size=1, init=use_json_codec) as pool, pool.acquire() as connection:
        yield connection, connection.execute


@contextlib.asynccontextmanager
async def open_plain_asyncpg(database):
    connection = await asyncpg.connect(database)
    try:
        yield connection, connection.execute
    finally:
        await connection.close()


@contextlib.asynccontextmanager
async def open_async_sqlalchemy(database, driver, make):
    engine = sqlalchemy_asyncio.create_async_engine(engine_url(database, driver), poolclass=sqlalchemy.NullPool)
    tx = make(engine)
    if isinstance(tx, sqlalchemy_asyncio.AsyncConnection):
        await tx.start()
    try:
        yield tx, lambda statement: tx.execute(sqlalchemy.text(statement))
    finally:
        await tx.close()


def async_scoped_session(engine):
    return sqlalchemy_asyncio.async_scoped_session(sqlalchemy_asyncio.async_sessionmaker(engine), asyncio.current_task)


ASYNC_DRIVERS = {
    "psycopg": open_async_psycopg,
    "asyncpg": open_plain_asyncpg,
    "asyncpg from a pool with a JSON codec": open_asyncpg,
    "SQLAlchemy connection": lambda url: open_async_sqlalchemy(url, "psycopg", sqlalchemy_asyncio.AsyncEngine.connect),
    "SQLAlchemy session": lambda url: open_async_sqlalchemy(url, "asyncpg", sqlalchemy_asyncio.AsyncSession),
    "SQLAlchemy scoped session": lambda url: open_async_sqlalchemy(url, "asyncpg", async_scoped_session),
}


@pytest.mark.parametrize("driver", SYNC_DRIVERS)
def test_only_committed_jobs_run(driver, database, relay, note, notes):
    with SYNC_DRIVERS[driver](database) as (tx, execute):
        note.using(tx=tx).enqueue("rolled back")
        execute("ROLLBACK")
    with SYNC_DRIVERS[driver](database) as (tx, execute):
        handle = note.using(tx=tx).enqueue(TEXT)
        execute("SAVEPOINT inner_work")
        note.using(tx=tx).enqueue("rolled back to the savepoint")
        execute("ROLLBACK TO inner_work")
        note.app.enqueue_many(note.using(tx=tx).job(text) for text in "abc")
        assert relay.run_all(note.app) == 0
        execute("COMMIT")
    relay.run_all(note.app)
    assert notes == [TEXT, "a", "b", "c"]
    assert handle.result(DEADLINE) == len(TEXT)


@pytest.mark.parametrize("driver", ASYNC_DRIVERS)
def test_only_committed_jobs_run_with_async_drivers(driver, database, relay, note, notes):
    async def main():
        async with ASYNC_DRIVERS[driver](database) as (tx, execute):
            await execute("BEGIN")
            await note.using(tx=tx).aenqueue("rolled back")
            await execute("ROLLBACK")
            await execute("BEGIN")
            handle = await note.using(tx=tx).aenqueue(TEXT)
            await execute("SAVEPOINT inner_work")
            await note.using(tx=tx).aenqueue("rolled back to the savepoint")
            await execute("ROLLBACK TO inner_work")
            await note.app.aenqueue_many(note.using(tx=tx).job(text) for text in "abc")
            assert await relay.arun_all(note.app) == 0
            await execute("COMMIT")
        await relay.arun_all(note.app)
        return await handle.aresult(DEADLINE)

    assert asyncio.run(main()) == len(TEXT)
    assert notes == [TEXT, "a", "b", "c"]


def test_transaction_objects_stand_for_their_connection(database, relay, note, notes):
    engine = sqlalchemy.create_engine(engine_url(database, "psycopg"), poolclass=sqlalchemy.NullPool)
    with orm.Session(engine) as session, session.begin() as tx:
        note.using(tx=tx).enqueue("session")
    with engine.connect() as connection, connection.begin() as tx:
        note.using(tx=tx).enqueue("connection")
    with psycopg.connect(database) as connection, connection.transaction() as tx:
        note.using(tx=tx).enqueue("psycopg")

    async def main():
        engine = sqlalchemy_asyncio.create_async_engine(engine_url(database, "asyncpg"), poolclass=sqlalchemy.NullPool)
        async with sqlalchemy_asyncio.AsyncSession(engine) as session, session.begin() as tx:
            await note.using(tx=tx).aenqueue("async session")
        async with engine.connect() as connection, connection.begin() as tx:
            await note.using(tx=tx).aenqueue("async connection")

    asyncio.run(main())
    relay.run_all(note.app)
    assert notes == ["session", "connection", "psycopg", "async session", "async connection"]


def test_message_is_published_on_commit(database, relay):
    jobs, received = Windlass(), []

    @jobs.subscribe("paid.*", queue="accounting")
    def book(order: int) -> None:
        received.append(order)

    with psycopg.connect(database) as connection:
        jobs.publish("paid.eu", 1, tx=connection)
        connection.rollback()
        assert jobs.publish("paid.eu", 2, tx=connection).queues is None
        connection.execute("INSERT INTO windlass_outbox (id, job) VALUES (%s, %s)", jobs.message_row("paid.us", 3))
        with pytest.raises(ValueError, match="must_route cannot be used in a transaction"):
            jobs.publish("paid.eu", 4, tx=connection, must_route=True)
    relay.run_all(jobs)
    assert received == [2, 3]


def test_result_waits_for_a_job_that_is_not_committed_yet(database, relay, note):
    with psycopg.connect(database) as connection:
        handle = note.using(tx=connection).enqueue("abc")
        with pytest.raises(TimeoutError):
            handle.result(timeout=0.1)
    relay.run_all(note.app)
    assert handle.result(DEADLINE) == 3


def test_idempotency_key_gives_one_job_with_and_without_a_transaction(database, relay, note, notes):
    direct = note.using(idempotency_key="order 7").enqueue("once")
    with psycopg.connect(database) as connection:
        assert note.using(idempotency_key="order 7", tx=connection).enqueue("once").id == direct.id
    relay.run_all(note.app)
    assert notes == ["once"]


def test_handle_of_a_row_does_not_cancel_the_job_of_another_kind_with_its_key(database, relay, note):
    @note.app.job
    def refund(): ...

    direct = note.using(idempotency_key="order 7").enqueue("once")
    with psycopg.connect(database) as connection:
        handle = refund.using(idempotency_key="order 7", queue=direct.queue, tx=connection).enqueue()
        connection.rollback()
    with pytest.raises(WindlassError, match="has the kind"):
        handle.cancel()
    assert direct.status().state == "ready"


def test_row_passes_the_hooks_and_becomes_a_job(database, relay, note):
    outcomes = []
    note.app.before_enqueue.append(lambda job: job.tags.append("hooked"))
    note.app.after_enqueue.append(lambda job, handle: outcomes.append(handle.id))
    row = note.using(priority=3).row(TEXT)
    assert uuid.UUID(row.id).version == 4
    assert outcomes == [row.id]
    assert relay.run_all(note.app) == 0
    with psycopg.connect(database) as connection:
        connection.execute("INSERT INTO windlass_outbox (id, job) VALUES (%s, %s)", row)
    assert relay.run_all(note.app) == 1
    job = relay.request("GET", f"/jobs/{row.id}")
    assert (job["payload"], job["tags"], job["priority"]) == ({"text": TEXT}, ["hooked"], 3)


def test_enqueue_many_takes_tx_for_all_jobs(database, relay, note):
    with psycopg.connect(database) as connection:
        note.app.enqueue_many([note.job("rolled back")], tx=connection)
        connection.rollback()
        note.app.enqueue_many([note.job("a"), note.job("b")], tx=connection)
        with pytest.raises(ValueError, match="another tx"):
            note.app.enqueue_many([note.using(tx=False).job("c")], tx=connection)
    assert relay.run_all(note.app) == 2


def test_refused_row_fails_run_all(database, relay, note):
    with psycopg.connect(database) as connection:
        row = note.row("x").id, '{"kind": "note", "backoff": "whenever"}'
        connection.execute("INSERT INTO windlass_outbox (id, job) VALUES (%s, %s)", row)
    with pytest.raises(RuntimeError, match="refused a row of the outbox: backoff"):
        relay.run_all(note.app)


def test_missing_table_is_explained(create_database, windlass_server, note):
    database = create_database()
    for open_driver in SYNC_DRIVERS.values():
        with open_driver(database) as (tx, _), pytest.raises(WindlassError, match="windlass outbox sql"):
            note.using(tx=tx).enqueue("x")

    async def main():
        for open_driver in ASYNC_DRIVERS.values():
            async with open_driver(database) as (tx, _):
                with pytest.raises(WindlassError, match="windlass outbox sql"):
                    await note.using(tx=tx).aenqueue("x")

    asyncio.run(main())


def test_sync_and_async_are_not_mixed(database, windlass_server, note):
    async def main():
        for open_driver in SYNC_DRIVERS.values():
            with open_driver(database) as (tx, _), pytest.raises(TypeError, match="is a synchronous.*call enqueue"):
                await note.using(tx=tx).aenqueue("x")
        for open_driver in ASYNC_DRIVERS.values():
            async with open_driver(database) as (tx, _):
                with pytest.raises(TypeError, match="is an asynchronous.*await aenqueue"):
                    note.using(tx=tx).enqueue("x")

    asyncio.run(main())


def test_pools_and_engines_are_refused(database, windlass_server, note):
    async def main():
        engine = sqlalchemy.create_engine(engine_url(database, "psycopg"))
        pools = [
            engine,
            orm.sessionmaker(engine),
            sqlalchemy_asyncio.create_async_engine(engine_url(database, "asyncpg")),
            asyncpg.create_pool(database),
            psycopg_pool.ConnectionPool(database, open=False),
            psycopg_pool.AsyncConnectionPool(database, open=False),
            psycopg2.pool.SimpleConnectionPool(0, 1, database),
        ]
        for pool in pools:
            with pytest.raises(TypeError, match="would not be part of your transaction"):
                note.using(tx=pool).enqueue("x")
            with pytest.raises(TypeError, match="would not be part of your transaction"):
                await note.using(tx=pool).aenqueue("x")

    asyncio.run(main())


def test_run_all_runs_the_ready_jobs_while_rows_wait_for_a_full_queue(relay, database, note, notes):
    relay.request("PUT", "/queues/notes/length", {"max_length": 2})
    with psycopg.connect(database) as tx:
        for text in "abcde":
            note.using(tx=tx).enqueue(text)
    relay.advance(1)
    relay.run_all()
    assert notes == list("abcde")


@pytest.mark.parametrize("driver", [psycopg, psycopg2, asyncpg])
def test_run_all_keeps_one_connection_and_replaces_a_broken_one(relay, database, note, monkeypatch, driver):
    find_spec, connect, opened = importlib.util.find_spec, driver.connect, []
    others = {"psycopg", "psycopg2", "asyncpg"} - {driver.__name__}
    with psycopg.connect(database, autocommit=True) as admin:
        monkeypatch.setattr(importlib.util, "find_spec", lambda name, *rest: name not in others and find_spec(name))
        monkeypatch.setattr(driver, "connect", lambda url: opened.append(url) or connect(url))
        for text in "abc":
            note.enqueue(text)
        assert (relay.run_all(), len(opened)) == (3, 1)
        reader = "datname = current_database() AND query LIKE 'SELECT seq, refused FROM%'"
        admin.execute(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE {reader}")
        assert (relay.run_all(), len(opened)) == (0, 2)


def test_other_databases_are_refused(windlass_server, note):
    with orm.Session(sqlalchemy.create_engine("sqlite://")) as session, pytest.raises(TypeError, match="not to sqlite"):
        note.using(tx=session).enqueue("x")
    with contextlib.closing(sqlite3.connect(":memory:")) as connection, pytest.raises(TypeError, match=r"row\(\)"):
        note.using(tx=connection).enqueue("x")


def test_id_of_version_7_is_refused_before_the_commit(database, note):
    with psycopg.connect(database) as tx, pytest.raises(ValueError, match="version 7; pass it as idempotency_key"):
        note.using(tx=tx, id="01936b2e-1e85-7cc3-9a4b-5d3e2f1a0b9c").enqueue("x")


def test_outbox_that_no_server_reads_gets_the_row_and_a_warning(database, jobs, caplog):
    with psycopg.connect(database) as tx:
        jobs.publish("orders.paid", tx=tx)
        assert tx.execute("SELECT count(*) FROM windlass_outbox").fetchone() == (1,)
    until(lambda: "reads no outbox; start the server with --outbox" in caplog.text)


def test_outbox_of_another_database_than_the_server_reads_gets_a_warning(
    database, create_database, start_server, caplog, monkeypatch
):
    monkeypatch.setattr("windlass_queue._transactions.readers._TIMEOUT", DEADLINE)
    server, name = start_server("--outbox", create_database()), database.rpartition("/")[2].partition("?")[0]
    for driver in SYNC_DRIVERS.values():
        with driver(database) as (tx, _):
            Windlass(server.url).publish("orders.paid", tx=tx)

    async def main():
        for driver in ASYNC_DRIVERS.values():
            async with driver(database) as (tx, execute):
                await execute("BEGIN")
                await Windlass(server.url).apublish("orders.paid", tx=tx)
                await execute("ROLLBACK")

    asyncio.run(main())
    until(lambda: caplog.text.count(f"and not of {name};") == len(SYNC_DRIVERS) + len(ASYNC_DRIVERS))
    assert "autocommit" not in caplog.text


def test_producer_token_is_enough_for_the_warning(database, create_database, start_server, caplog, monkeypatch):
    monkeypatch.setattr("windlass_queue._transactions.readers._TIMEOUT", DEADLINE)
    read = create_database()
    server = start_server("--outbox", read, env={"WINDLASS_ADMIN_TOKEN": "the-admin-token-of-this-test-server"})
    token = server.request("POST", "/tokens", {"name": "app", "role": "producer", "queues": ["default"]})["secret"]
    with psycopg.connect(database) as tx:
        Windlass(server.url, token=token).job(kind="k")(lambda: None).using(tx=tx).enqueue()
    until(lambda: f"reads the outbox of {read.rpartition('/')[2].partition('?')[0]}, and not of" in caplog.text)


def test_tx_without_a_transaction_is_refused(database, server):
    jobs, refused = Windlass(server.url), pytest.raises(ValueError, match="tx is in autocommit mode")
    engine = sqlalchemy.create_engine(
        engine_url(database, "psycopg2"), poolclass=sqlalchemy.NullPool, isolation_level="AUTOCOMMIT"
    )

    async def main():
        async with open_asyncpg(database) as (tx, _):
            with refused:
                await jobs.apublish("orders.paid", tx=tx)
        async with await psycopg.AsyncConnection.connect(database, autocommit=True) as tx:
            with refused:
                await jobs.apublish("orders.paid", tx=tx)

    asyncio.run(main())
    with psycopg.connect(database, autocommit=True) as connection, orm.Session(engine) as session:
        for tx in (connection, session):
            with refused:
                jobs.publish("orders.paid", tx=tx)
        assert connection.execute("SELECT count(*) FROM windlass_outbox").fetchone() == (0,)
        with connection.transaction():
            jobs.publish("orders.paid", tx=connection)
    with contextlib.closing(psycopg2.connect(database)) as connection:
        connection.autocommit = True
        with connection:
            jobs.publish("orders.paid", tx=connection)


def test_tx_none_is_refused(runner):
    jobs = Windlass()
    send = jobs.job(kind="send")(lambda: None)
    for call in (
        lambda: send.using(tx=None),
        lambda: jobs.enqueue_many([send.job()], tx=None),
        lambda: asyncio.run(jobs.aenqueue_many([send.job()], tx=None)),
        lambda: jobs.publish("paid", tx=None),
        lambda: asyncio.run(jobs.apublish("paid", tx=None)),
        lambda: jobs.publish_many([("paid", 1)], tx=None),
    ):
        with pytest.raises(TypeError, match="tx is None; pass the connection"):
            call()
    assert jobs.count_jobs() == 0
    assert send.using(tx=False).enqueue().status().state == "ready"


def test_step_inside_a_block_of_sqlalchemy_is_refused(windlass_fake):
    jobs, engine = Windlass(), sqlalchemy.create_engine("sqlite://")

    def query() -> int:
        with engine.begin() as connection:
            return connection.scalar(sqlalchemy.text("SELECT 1"))

    @jobs.job(max_attempts=1)
    def onboard(block: str) -> int:
        with orm.Session(engine) as session:
            if block == "implicit":
                session.execute(sqlalchemy.text("SELECT 1"))
                current_job().save("read", True)
                session.rollback()
            blocks = {"session": session.begin, "maker": orm.sessionmaker(engine).begin, "engine": engine.begin}
            with blocks.get(block, contextlib.nullcontext)():
                return current_job().step("a", query) + current_job().step("b", query)

    handles = [onboard.enqueue(block) for block in ("implicit", "session", "maker", "engine")]
    windlass_fake.run_all(jobs, raise_errors=False)
    assert handles[0].result(0) == 2
    assert all("'a' is inside a database transaction" in handle.status().reason for handle in handles[1:])
    engine.dispose()


def test_block_of_sqlalchemy_concerns_only_its_own_task(windlass_fake, database):
    jobs = Windlass()

    @jobs.job
    async def onboard() -> None:
        engine = sqlalchemy_asyncio.create_async_engine(engine_url(database, "asyncpg"), poolclass=sqlalchemy.NullPool)
        job, has_begun, may_end = current_job(), asyncio.Event(), asyncio.Event()

        async def write() -> None:
            async with sqlalchemy_asyncio.async_sessionmaker(engine).begin():
                has_begun.set()
                await may_end.wait()

        writing = asyncio.create_task(job.astep("write", write))
        await has_begun.wait()
        await job.asave("beside", 1)
        may_end.set()
        await writing
        async with engine.begin():
            await job.asave("inside", 1)

    onboard.enqueue()
    with pytest.raises(RuntimeError, match="'inside' is inside a database transaction"):
        windlass_fake.run_all(jobs)


@pytest.mark.parametrize("ending", ["nothing", "commit", "autocommit"])
@pytest.mark.parametrize("write", ["statement", "object"])
def test_step_must_commit_what_it_has_written_in_an_implicit_transaction(windlass_fake, write, ending):
    class Base(orm.DeclarativeBase): ...

    class Charge(Base):
        __tablename__ = "charges"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    app, options = Windlass(), {"isolation_level": "AUTOCOMMIT"} if ending == "autocommit" else {}
    Base.metadata.create_all(engine := sqlalchemy.create_engine("sqlite://", **options))

    def charge(session) -> None:
        session.add(Charge()) if write == "object" else session.execute(sqlalchemy.insert(Charge))
        {"nothing": int, "commit": session.commit, "autocommit": session.flush}[ending]()
        session.connection().exec_driver_sql("SELECT 1")  # A read leaves a transaction open, which is harmless.

    @app.job
    def order() -> None:
        with orm.Session(engine) as session:
            current_job().step("charge", charge, session)

    handle = order.enqueue()
    windlass_fake.run_all(app, raise_errors=False)
    engine.dispose()
    expected = ("dead", True) if ending == "nothing" else ("succeeded", False)
    assert (handle.status().state, "has not committed its writes" in handle.status().reason) == expected


@pytest.mark.parametrize("driver", ["psycopg", "async psycopg", "asyncpg"])
def test_step_inside_a_block_of_a_driver_is_refused(windlass_fake, database, driver):
    jobs = Windlass()

    @jobs.job
    def blocking() -> None:
        with psycopg.connect(database) as connection:
            with connection.transaction():
                connection.execute("SELECT 1")
            current_job().save("after", 1)
            with connection.transaction():
                current_job().save("inside", 1)

    @jobs.job
    async def asynchronous() -> None:
        connection = await (asyncpg.connect if driver == "asyncpg" else psycopg.AsyncConnection.connect)(database)

        async def query() -> None:
            async with connection.transaction():
                await connection.execute("SELECT 1")

        try:
            await current_job().astep("around", query)
            await query()
            await current_job().asave("after", 1)
            if driver == "asyncpg":
                async with connection.transaction(readonly=True):
                    await current_job().asave("reading", 1)
                await connection.transaction().start()
                await current_job().asave("inside", 1)
            async with connection.transaction():
                await current_job().asave("inside", 1)
        finally:
            await connection.close()

    (blocking if driver == "psycopg" else asynchronous).enqueue()
    with pytest.raises(RuntimeError, match=r"'inside' is inside a database transaction.*read-only"):
        windlass_fake.run_all(jobs)


@pytest.mark.parametrize("ending", ["nothing", "commit", "autocommit", "fixture"])
def test_step_must_commit_what_it_has_written_with_psycopg(windlass_fake, database, ending):
    jobs = Windlass()

    def charge() -> None:
        connection.execute("DELETE FROM windlass_outbox RETURNING id")
        if ending == "commit":
            connection.commit()
        connection.execute("SELECT 1")

    @jobs.job
    def order() -> None:
        current_job().step("charge", charge)

    handle = order.enqueue()
    with psycopg.connect(database, autocommit=ending == "autocommit") as connection:
        around = connection.transaction(force_rollback=True) if ending == "fixture" else contextlib.nullcontext()
        with around:
            windlass_fake.run_all(jobs, raise_errors=False)
    expected = ("dead", True) if ending == "nothing" else ("succeeded", False)
    assert (handle.status().state, "has not committed its writes" in handle.status().reason) == expected


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("method", ["save", "loop"])
def test_progress_is_not_saved_over_uncommitted_writes(windlass_fake, database, method, commits):
    jobs = Windlass()

    def write(_state=None) -> None:
        connection.execute("WITH gone AS (DELETE FROM windlass_outbox RETURNING 1) SELECT count(*) FROM gone")
        if commits:
            connection.commit()

    @jobs.job(max_attempts=1)
    def order() -> None:
        current_job().loop("rows", write, None) if method == "loop" else current_job().save("rows", write())

    handle = order.enqueue()
    with psycopg.connect(database) as connection:
        windlass_fake.run_all(jobs, raise_errors=False)
    assert (handle.status().state, "not committed" in handle.status().reason) == (
        ("succeeded", False) if commits else ("dead", True)
    )


@pytest.fixture
def account_session():
    class Base(orm.DeclarativeBase): ...

    class Account(Base):
        __tablename__ = "accounts"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    Base.metadata.create_all(engine := sqlalchemy.create_engine("sqlite://"))
    with orm.Session(engine) as session:
        session.add(Account(id=1))
        session.commit()
        yield Account, session
    engine.dispose()


def is_step_refused(runner, function, before=int):
    jobs = Windlass(strict_values=False)  # Otherwise a step could not return a generator.

    @jobs.job
    def order() -> None:
        before()
        current_job().step("s", function)

    handle = order.enqueue()
    contextvars.copy_context().run(runner.run_all, jobs, raise_errors=False)
    assert handle.status().state == "succeeded" or "has not committed" in handle.status().reason
    return handle.status().state == "dead"


@pytest.mark.parametrize("write", ["statement", "new", "changed"])
def test_transaction_of_an_earlier_handler_counts_unlike_that_of_a_test(windlass_fake, account_session, write):
    account, session = account_session
    function = {
        "statement": lambda: session.query(account).delete(),
        "new": lambda: session.add(account()),
        "changed": lambda: setattr(session.get(account, 1), "id", 2),
    }[write]
    assert not is_step_refused(windlass_fake, lambda: session.query(account).count())
    assert is_step_refused(windlass_fake, function)
    session.rollback()
    session.query(account).count()
    assert not is_step_refused(windlass_fake, function)


def test_query_of_a_step_may_flush_earlier_changes(windlass_fake, account_session):
    account, session = account_session
    assert not is_step_refused(windlass_fake, lambda: session.query(account).count(), lambda: session.add(account()))
    assert is_step_refused(windlass_fake, lambda: session.query(account).delete(), lambda: session.add(account()))


@pytest.mark.parametrize("flushes", [False, True])
def test_step_must_commit_its_change_of_an_object_that_had_changed_before(windlass_fake, account_session, flushes):
    account, session = account_session

    def renumber() -> None:
        row.id = 3
        if flushes:
            session.flush()

    row = account(id=2)
    assert is_step_refused(windlass_fake, renumber, lambda: session.add(row))


def test_writes_of_a_generator_belong_to_its_step(windlass_fake, account_session):
    account, session = account_session
    assert is_step_refused(windlass_fake, lambda: (session.query(account).delete() for _ in [1]))


@pytest.mark.parametrize("first", ["SELECT 1", "DELETE FROM windlass_outbox RETURNING id"])
@pytest.mark.parametrize("is_forced", [True, False])
def test_writes_of_a_block_that_is_rolled_back_do_not_count(windlass_fake, database, first, is_forced):
    def dry_run() -> None:
        connection.execute(first)
        with connection.transaction(force_rollback=is_forced):
            connection.execute("DELETE FROM windlass_outbox RETURNING id")
            if not is_forced:
                raise psycopg.Rollback

    with psycopg.connect(database) as connection:
        assert is_step_refused(windlass_fake, dry_run) == (first != "SELECT 1")


def test_writes_name_their_table():
    for statement in ('COPY "t" (a, b) FROM STDIN', "INSERT OR REPLACE INTO t VALUES (1)", "MERGE INTO t USING u"):
        assert Statement(statement).targets(set()) == {"t"}


def is_write(statement, **options):
    return bool(Statement(statement).targets(set(), **options))


def test_definitions_are_writes_unless_they_are_temporary():
    for statement in ("CREATE TABLE t AS SELECT 1", "REFRESH MATERIALIZED VIEW v", "SET ROLE r; alter table t"):
        assert is_write(statement) and not is_write(statement, with_definitions=False)
    assert not is_write("CREATE TEMP TABLE t (a int)")


def test_writes_are_recognised_among_other_words():
    writes = [
        "/* app */ -- x\n INSERT INTO t VALUES (1)",
        b"SET LOCAL ROLE r; update t set a = 1",
        "WITH c AS (SELECT 1) UPDATE t SET a = 1 FROM c",
        'COPY "t" (a, b) FROM STDIN',
        "DO $$ BEGIN INSERT INTO t VALUES (1); END $$",
        psycopg.sql.SQL("DELETE FROM {}").format(psycopg.sql.Identifier("t")),
    ]
    reads = ["SELECT '; delete from t'", "SELECT (replace(a, 'b', 'c')) FROM t FOR UPDATE", "COPY t TO STDOUT", "'", 7]
    assert ([*map(is_write, writes)], [*map(is_write, reads)]) == ([True] * 6, [False] * 5)


@given(st.lists(st.sampled_from(["'", '"', "/*", "*/", "--", "\n", "(", ";", " ", "update ", "a"])).map("".join))
@settings(derandomize=True, database=None)
def test_text_in_a_string_is_never_a_write(text):
    assert isinstance(is_write(text), bool)
    assert not is_write("SELECT '" + text.replace("'", "''") + "'")


def test_row_names_the_namespace_of_its_client():
    def headers_of(headers, url="http://127.0.0.1:1/n/acme", unique=None, **options):
        row = Windlass(url, **options).message_row("news", headers=headers, unique=unique)
        return json.loads(row.job).get("headers", {})

    inherited, full = {"windlass-namespace": "other"}, {f"h{n}": "" for n in range(32)}
    assert (
        headers_of(inherited) == headers_of({}, "http://127.0.0.1:1", spread="acme") == {"windlass-namespace": "acme"}
    )
    assert headers_of({}, "http://127.0.0.1:1") == headers_of({}, "http://127.0.0.1:1", spread="a,b") == {}
    assert headers_of(full) == full
    large = {"h": "x" * 8_100}
    assert headers_of(large | inherited, unique=Unique(key="k" * 60)) == large


def test_row_with_a_namespace_becomes_a_job(database, start_server, caplog):
    server = start_server("--outbox", database)
    server.request("PUT", "/namespaces/acme", {})
    own, other = (Windlass(f"{server.url}/n/{name}").job(kind="k")(lambda: None) for name in ("default", "acme"))

    async def enqueue():
        async with await psycopg.AsyncConnection.connect(database) as tx:
            await other.using(tx=tx).aenqueue()
            cursor = await tx.execute("SELECT job->'headers' FROM windlass_outbox")
            assert await cursor.fetchall() == [({"windlass-namespace": "acme"},)]
            await tx.rollback()

    asyncio.run(enqueue())
    until(lambda: "the namespace acme of the server" in caplog.text and '"acme/NAME URL" to' in caplog.text)
    with psycopg.connect(database) as tx:
        handle = own.using(tx=tx).enqueue()
        assert tx.execute("SELECT job->'headers' FROM windlass_outbox").fetchone() == (
            {"windlass-namespace": "default"},
        )
    until(lambda: "default" in [queue["name"] for queue in server.request("GET", "/queues")] and server.jobs())
    assert handle.status().state == "ready"


@pytest.mark.parametrize("source", ["argument", "variable", "file"])
def test_row_names_the_namespace_of_its_token(source, monkeypatch, tmp_path):
    def namespace_of(token, url="http://127.0.0.1:1", **options):
        if source == "argument":
            options["token"] = token
        elif source == "variable":
            monkeypatch.setenv("WINDLASS_ACCESS_TOKEN", token)
        else:
            (tmp_path / "token").write_text(f"{token}\n")
            monkeypatch.setenv("WINDLASS_ACCESS_TOKEN_FILE", str(tmp_path / "token"))
        jobs = Windlass(url, **options)
        rows = jobs.message_row("news"), jobs.job(kind="k")(lambda: None).row()
        [name] = {json.loads(row.job).get("headers", {}).get("windlass-namespace") for row in rows}
        return name

    plain = f"wl_{'0' * 16}_{'a' * 64}"
    assert namespace_of(f"{plain}.acme.eu") == "acme.eu"
    assert namespace_of(f"{plain}.acme", "http://127.0.0.1:1/n/shop") == "shop"
    assert namespace_of(plain) is namespace_of("wl_an_admin.secret") is None
    assert namespace_of(f"{plain}.a,{plain}.b", spread="a,b") is None


def test_outbox_of_another_namespace_refuses_the_rows_of_a_token(database, start_server, caplog):
    admin = "the-admin-token-of-this-test-server"
    server = start_server("--outbox", database, env={"WINDLASS_ADMIN_TOKEN": admin})
    server.request("PUT", "/namespaces/acme", {})
    acme = Windlass(f"{server.url}/n/acme", token=admin, timeout=DEADLINE).server
    jobs = Windlass(server.url, token=acme.request("POST", "/tokens", {"name": "app", "role": "admin"})["secret"])
    job = jobs.job(kind="k")(lambda: None)
    for opener in (open_dbapi(psycopg.connect, database), open_sqlalchemy(database, "psycopg", orm.Session)):
        with opener as (tx, _):
            job.using(tx=tx).enqueue()
            jobs.publish("news", tx=tx)
            tx.commit()
    with psycopg.connect(database, autocommit=True) as connection:
        until(lambda: connection.execute("SELECT count(refused) FROM windlass_outbox").fetchone() == (4,))
    until(lambda: "the namespace acme of the server" in caplog.text)


def test_denied_list_of_outboxes_is_requested_once(proxy):
    proxy.fault = lambda path, body: (403, {"code": "denied", "detail": "no right"}) if path == "/outboxes" else None
    server = Windlass(proxy.url).server
    for _ in range(3):
        until(lambda: find_problem(server))
    assert len(proxy.bodies("/outboxes")) == 1
