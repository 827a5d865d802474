"""The SQL statement of an isolated job ends with the job."""

import psycopg
import pytest
from apps.querying import SLEEP, aquery, query
from support import until

CASES = [(query, "psycopg"), (query, "psycopg2")]
CASES += [(aquery, driver) for driver in ("asyncpg", "psycopg", "thread", "awaited thread")]


@pytest.mark.parametrize(("job", "driver"), CASES)
@pytest.mark.usefixtures("sample_uses_the_server")
def test_statement_of_a_stopped_job_is_cancelled(server, start_worker, create_database, gate, job, driver):
    def is_running():
        statement = (
            "SELECT FROM pg_stat_activity WHERE datname = current_database() AND query = %s AND state = 'active'"
        )
        return connection.execute(statement, [SLEEP]).rowcount > 0

    start_worker(server, "apps.querying:jobs", "--isolate")
    with psycopg.connect(url := create_database(), autocommit=True) as connection:
        handle = job.using(timeout="3s").enqueue(driver, url, gate)
        until(is_running)
        until(lambda: handle.status().state == "dead")
        until(lambda: not is_running(), 10)
    # That handler has only half a second before its process is killed.
    assert gate.exists() or driver == "awaited thread"
