"""A step must commit its changes to a schema, unless they concern temporary objects."""

import psycopg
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
]
TEMPORARY = [
    ["CREATE TEMP TABLE t (a int)", "INSERT INTO t(a) VALUES (1)", 'UPDATE ONLY "t" SET a = 2', "TRUNCATE TABLE t"],
    ["CREATE TEMP TABLE t (a int)", "ALTER TABLE t ADD b int", "WITH d AS (DELETE FROM t RETURNING a) SELECT 1"],
    ["DROP TABLE IF EXISTS t", "CREATE TEMP TABLE t (a int)", "CREATE INDEX i ON T(a)", 'DROP INDEX i; DROP TABLE "t"'],
    ['CREATE OR REPLACE TEMPORARY VIEW "a b" AS SELECT 1', 'DROP VIEW "a b" CASCADE'],
    ["SELECT a INTO TEMP t FROM kept", "CREATE INDEX ON t (a)", "DROP TABLE IF EXISTS pg_temp.other"],
]


def is_refused(fake, connect, method, statements):
    jobs = Windlass()

    @jobs.job(max_attempts=1)
    def migrate() -> None:
        with connect() as connection:
            current_job().step("a", lambda: len([*map(getattr(connection, method), statements)]))
            connection.rollback()

    handle = migrate.enqueue()
    fake.run_all(jobs, raise_errors=False)
    assert handle.status().state == "succeeded" or "has not committed" in handle.status().reason
    return handle.status().state == "dead"


@pytest.mark.parametrize("driver", ["psycopg", "sqlalchemy"])
def test_step_must_commit_its_definitions(windlass_fake, create_database, driver):
    with psycopg.connect(url := create_database()) as connection:
        connection.execute("CREATE TABLE kept (a int); CREATE INDEX kept_a ON kept (a)")

    def connect():
        return psycopg.connect(url)

    engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=connect, poolclass=sqlalchemy.NullPool)
    way = (connect, "execute") if driver == "psycopg" else (engine.connect, "exec_driver_sql")
    assert [it for it in LASTING + TEMPORARY if is_refused(windlass_fake, *way, it)] == LASTING


def test_definition_in_sqlite_counts_only_inside_a_transaction(windlass_fake):
    way = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).connect, "exec_driver_sql"
    assert is_refused(windlass_fake, *way, ["CREATE TABLE t (a)", "BEGIN", "DROP TABLE t"])
    assert not is_refused(windlass_fake, *way, ["CREATE TABLE t (a)", "DROP TABLE t"])
