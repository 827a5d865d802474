"""A step must commit its writes with each driver, unless they are undone or concern temporary objects."""

import contextlib
import io
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import psycopg
import psycopg2.extras
import pytest
import sqlalchemy

from windlass_queue import Windlass, current_job

LASTING = [
    ["CREATE TEMP TABLE t (a int)", "WITH d AS (DELETE FROM t RETURNING a) DELETE FROM kept"],
    ["CREATE TEMP TABLE t (a int)", "TRUNCATE t, kept"],
    ["CREATE INDEX ON kept (a)"],
    ['create unique index if not exists "on" on only public."kept"(a)'],
    ["DROP TABLE kept"],
    ["DROP INDEX IF EXISTS kept_a"],
    ["DROP SCHEMA public CASCADE"],
    ['CREATE TEMP TABLE "t" (a int)', 'DROP TABLE "t", "kept"'],
    ["COMMENT ON TABLE kept IS 'a'"],
    ["REINDEX TABLE kept"],
    ["SELECT a INTO other FROM kept"],
    ["NOTIFY paid"],
    ["SELECT pg_notify('paid', 'x')"],
    [f"WITH ids AS (SELECT unnest(ARRAY{list(range(2000))})) DELETE FROM kept"],
    [f"INSERT INTO kept SELECT unnest(ARRAY{list(range(2000))})"],
    ["DELETE FROM kept", "SAVEPOINT s", "ROLLBACK TO s"],
    ["SAVEPOINT s", "DELETE FROM kept", "RELEASE SAVEPOINT s"],
]
TEMPORARY = [
    ["CREATE PROCEDURE look() LANGUAGE sql AS 'SELECT 1'", "COMMIT", "CALL look()"],
    ["UPDATE kept SET a = 2 WHERE false"],
    ["UPDATE kept SET a = 1", "COMMIT AND CHAIN"],
    ["SAVEPOINT s", "DELETE FROM kept", "ROLLBACK TO SAVEPOINT s"],
    [f"SELECT * FROM kept WHERE a = ANY(ARRAY{list(range(2000))})"],
    ["CREATE TEMP TABLE t (a int)", "INSERT INTO t(a) VALUES (1)", 'UPDATE ONLY "t" SET a = 2', "TRUNCATE TABLE t"],
    ["CREATE TEMP TABLE t (a int)", "ALTER TABLE t ADD b int", "WITH d AS (DELETE FROM t RETURNING a) SELECT 1"],
    ["DROP TABLE IF EXISTS t", "CREATE TEMP TABLE t (a int)", "CREATE INDEX i ON T(a)", 'DROP INDEX i; DROP TABLE "t"'],
    ['CREATE OR REPLACE TEMPORARY VIEW "a b" AS SELECT 1', 'DROP VIEW "a b" CASCADE'],
    ["SELECT a INTO TEMP t FROM kept", "CREATE INDEX ON t (a)", "DROP TABLE IF EXISTS pg_temp.other"],
]


@pytest.fixture
def url(create_database):
    with psycopg.connect(url := create_database()) as connection:
        connection.execute("CREATE TABLE kept (a int); CREATE INDEX kept_a ON kept (a); INSERT INTO kept VALUES (1)")
    return url


def dies(fake, handler):
    jobs = Windlass()
    handle = jobs.job(max_attempts=1)(handler).enqueue()
    fake.run_all(jobs, raise_errors=False)
    assert handle.status().state == "succeeded" or "has not committed" in handle.status().reason
    return handle.status().state == "dead"


def is_refused(fake, connect, execute, statements):
    def migrate() -> None:
        with contextlib.closing(connect()) as connection:
            current_job().step("a", lambda: len([execute(connection, it) for it in statements]))

    return dies(fake, migrate)


def in_cursor(connection, statement):
    connection.cursor().execute(statement)


def in_thread(connection, statement):
    with ThreadPoolExecutor() as pool:
        pool.submit(in_cursor, connection, statement).result()


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "psycopg2 subclass", "sqlalchemy"])
def test_step_must_commit_its_writes(windlass_fake, url, driver):
    def connect():
        return psycopg.connect(url)

    engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=connect, poolclass=sqlalchemy.NullPool)
    way = {
        "psycopg": (connect, in_cursor),
        "psycopg2": (lambda: psycopg2.connect(url), in_cursor),
        "psycopg2 subclass": (lambda: psycopg2.connect(url, psycopg2.extras.RealDictConnection), in_cursor),
        "sqlalchemy": (engine.connect, sqlalchemy.Connection.exec_driver_sql),
    }[driver]
    assert [it for it in LASTING + TEMPORARY if is_refused(windlass_fake, *way, it)] == LASTING


def test_step_must_commit_its_writes_after_a_plain_begin_of_asyncpg(windlass_fake, url):
    def handler(statements):
        async def migrate() -> None:
            async def write() -> None:
                for statement in statements:
                    await connection.execute(statement)

            async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
                await connection.execute("BEGIN")
                await current_job().astep("a", write)

        return migrate

    cases = [*LASTING, *TEMPORARY, ["UPDATE kept SET a = 1", "COMMIT", "BEGIN"], ["COMMIT", "DELETE FROM kept"]]
    assert [it for it in cases if dies(windlass_fake, handler(it))] == LASTING


def test_writes_in_a_thread_pool_belong_to_the_step(windlass_fake, url):
    way = (lambda: psycopg.connect(url)), in_thread
    assert is_refused(windlass_fake, *way, ["DELETE FROM kept"])
    assert not is_refused(windlass_fake, *way, ["UPDATE kept SET a = 1", "COMMIT", "SELECT 1"])
    assert not is_refused(windlass_fake, *way, ["CREATE TEMP TABLE t (a int)", "DELETE FROM t"])


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_observed_connection_is_closed_when_it_is_dropped(windlass_fake, url, driver):
    def report() -> None:
        in_cursor(driver.connect(url), "SELECT * FROM kept")
        in_cursor(driver.connect(url), "SET lock_timeout = '20s'; TRUNCATE kept")

    assert not dies(windlass_fake, report)


def test_observed_cursor_of_psycopg2_keeps_its_behaviour(windlass_fake, url):
    def copy(connection, statement):
        cursor = connection.cursor(cursor_factory=psycopg2.extras.RealDictCursor)
        cursor.copy_from(io.StringIO("7\n"), "kept")
        cursor.execute(statement)
        assert cursor.fetchall() == [{"a": 1}, {"a": 7}]

    assert is_refused(windlass_fake, lambda: psycopg2.connect(url), copy, ["SELECT a FROM kept"])


def test_definition_in_sqlite_counts_only_inside_a_transaction(windlass_fake):
    way = (
        sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).connect,
        sqlalchemy.Connection.exec_driver_sql,
    )
    assert is_refused(windlass_fake, *way, ["CREATE TABLE t (a)", "BEGIN", "DROP TABLE t"])
    assert not is_refused(windlass_fake, *way, ["CREATE TABLE t (a)", "DROP TABLE t"])
