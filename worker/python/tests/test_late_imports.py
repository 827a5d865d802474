"""A transaction is found although the handler itself imports the driver. Each case needs a process."""

import subprocess
import sys
import textwrap

import pytest
from support import DEADLINE

PROGRAM = """
import sys
from windlass_queue import Windlass, current_job
from windlass_queue.testing import windlass_fake

jobs, url = Windlass(), sys.argv[1]

@jobs.job(max_attempts=1)
{}
with windlass_fake() as fake:
    handle = main.enqueue()
    assert not sys.modules.keys() & ["psycopg", "asyncpg", "sqlalchemy", "django"]
    fake.run_all(jobs, raise_errors=False)
    print(handle.status().reason)
"""
HANDLERS = {
    "psycopg": """
        def main():
            import importlib.resources, psycopg
            assert importlib.resources.files(psycopg).joinpath("py.typed").is_file()
            with psycopg.connect(url) as connection, connection.transaction():
                current_job().step("a", int)
    """,
    "asyncpg": """
        async def main():
            import asyncpg
            async with (await asyncpg.connect(url)).transaction():
                await current_job().asave("a", 1)
    """,
    "engine": """
        def main():
            import sqlalchemy
            with sqlalchemy.create_engine("sqlite://").begin():
                current_job().step("a", int)
    """,
    "session": """
        def main():
            from sqlalchemy.orm import Session
            with Session() as session, session.begin():
                current_job().step("a", int)
    """,
    "django": """
        def main():
            import django.conf, django.db.transaction
            current_job().step("before the setup", int)
            database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
            django.conf.settings.configure(DATABASES={"default": database})
            django.setup()
            with django.db.transaction.atomic():
                current_job().step("a", int)
    """,
    "write": """
        def main():
            cursors = []
            def write():
                import psycopg
                cursors.append(psycopg.connect(url).execute("CREATE TABLE t (a int)"))
            current_job().step("a", write)
    """,
}


@pytest.mark.parametrize("case", HANDLERS)
def test_step_is_refused_if_the_handler_imports_the_driver(create_database, case):
    program = PROGRAM.format(textwrap.dedent(HANDLERS[case]))
    reason = subprocess.check_output([sys.executable, "-c", program, create_database()], text=True, timeout=DEADLINE)
    assert ("has not committed" if case == "write" else "'a' is inside a database transaction") in reason
